// Renders a RESP reply by type. Content is always shown as text, never as markup.

import { useState } from "react";

import { count } from "../format";
import type { Reply } from "./resp";
import { readable, show } from "./text";

const ITEMS = 100;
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
          {show(reply.bytes) || <small>empty string</small>}
          {readable(reply.bytes) === null && <small> binary</small>}
        </span>
      );
    case "integer":
    case "double":
    case "boolean":
      return (
        <span>
          {String(reply.value)} <small>{WORDS[reply.kind]}</small>
        </span>
      );
    default:
      return <Items reply={reply} />;
  }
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
