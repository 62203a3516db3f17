// Renders a RESP reply by type. Content is always shown as text, never as markup.

import { useState } from "react";

import { bytes as size, count } from "../format";
import type { Reply } from "./resp";
import { readable, show, truncated } from "./text";

const ITEMS = 100;
const TEXT_BYTES = 65_536;
const WORDS: Partial<Record<Reply["kind"], string>> = {
  integer: "integer",
  double: "number",
  boolean: "boolean",
  array: "array",
  set: "set",
  map: "map",
  push: "message",
};

export function ReplyView({ reply }: { reply: Reply }) {
  switch (reply.kind) {
    case "error":
      return <span className="refusal">{reply.text}</span>;
    case "status":
      return <span className="status">{reply.text}</span>;
    case "null":
      return <small>(nil)</small>;
    case "bytes":
      return (
        <span className="text">
          <LongText bytes={reply.bytes} />
          {reply.bytes.length === 0 && <small>empty string</small>}
        </span>
      );
    case "integer":
    case "double":
    case "boolean":
      return (
        <span>
          {reply.kind === "double" ? decimal(reply.value) : String(reply.value)}{" "}
          <small>{WORDS[reply.kind]}</small>
        </span>
      );
    default:
      return <Items reply={reply} />;
  }
}

/** Keep the decimal point: in a document, 1.0 and 1 have different types. */
function decimal(value: number): string {
  return Object.is(value, -0) ? "-0.0" : String(value).replace(/^-?\d+$/, "$&.0");
}

/** Shows more of a text on demand, because the layout of megabytes would freeze the page. */
export function LongText({ bytes }: { bytes: Uint8Array }) {
  const [most, setMost] = useState(TEXT_BYTES);
  const shown = truncated(bytes, most);
  return (
    <>
      {show(shown)}
      {readable(shown) === null && <small> binary</small>}
      {bytes.length > most && (
        <button type="button" onClick={() => setMost(most + 10 * TEXT_BYTES)}>
          {size(bytes.length - shown.length)} more
        </button>
      )}
    </>
  );
}

function Items({ reply }: { reply: Reply & { items: Reply[] } }) {
  const [most, setMost] = useState(ITEMS);
  const { kind, items } = reply;
  const width = kind === "map" ? 2 : 1;
  const length = items.length / width;
  if (length === 0) return <small>empty {WORDS[kind]}</small>;
  const places = Array.from({ length: Math.min(length, most) }, (_, place) => place);
  return (
    <div className="reply-items">
      {kind === "push" && <small>push message</small>}
      {kind === "map" ? (
        <dl>
          {places.map((place) => (
            <div key={place}>
              <dt>
                <ReplyView reply={items[2 * place] as Reply} />
              </dt>
              <dd>
                <ReplyView reply={items[2 * place + 1] as Reply} />
              </dd>
            </div>
          ))}
        </dl>
      ) : (
        <ol>
          {places.map((place) => (
            <li key={place}>
              <ReplyView reply={items[place] as Reply} />
            </li>
          ))}
        </ol>
      )}
      {length > most && (
        <button type="button" onClick={() => setMost(most + 10 * ITEMS)}>
          {count(length - most)} more
        </button>
      )}
    </div>
  );
}
