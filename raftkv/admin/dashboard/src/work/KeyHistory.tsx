// A key's earlier revisions, as far back as the history reaches.

import { useEffect, useState } from "react";

import { count, plural } from "../format";
import type { Channel } from "./channel";
import { READ_BYTES_MAX, TYPES } from "./dataTypes";
import { useQuery } from "./hooks";
import { type Found, HISTORY_PAGE, type Past, readPast } from "./read";
import { type Binary, bytesOf, itemsOf, printableJson, rawOf, show, truncated, utf8 } from "./text";
import { type Write, restoration, whyNotRestored } from "./writes";

const LETTERS_MAX = 400;

interface Props {
  channel: Channel;
  name: Binary;
  /** Null if the key does not exist. */
  found: Found | null;
  /** Changes whenever the key was read again. */
  reading: unknown;
  offer(write: Write): void;
}

export function KeyHistory(props: Props) {
  const [isOpen, setOpen] = useState(false);
  const isLarge = (props.found?.size ?? 0) > READ_BYTES_MAX;
  return (
    <details open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>History</summary>
      {isOpen && !isLarge && <List {...props} />}
      {isOpen && isLarge && (
        <p className="legend">
          This key is too large to list its history. Use KV GET with REV to read one revision.
        </p>
      )}
    </details>
  );
}

function List({ channel, name, found, reading, offer }: Props) {
  const [most, setMost] = useState(HISTORY_PAGE);
  const key = bytesOf(name);
  const { answer, problem, again } = useQuery(channel, name, (node) => readPast(node, key, found?.revision ?? 0, most));
  useEffect(again, [again, reading, most]);
  return (
    <>
      {problem && (
        <p role="alert" className="refusal">
          The history cannot be read. {problem}.
        </p>
      )}
      {answer === null && !problem && <p className="nothing">Loading …</p>}
      <ol className="past">
        {answer?.past.map((one) => {
          const summary = summaryOf(one);
          const barred = whyNotRestored(one, found?.value.kind ?? "none");
          return (
            <li key={one.revision}>
              <small>
                revision {count(one.revision)}, {one.version === 1 ? "created" : `version ${count(one.version)}`}
              </small>
              <pre>{summary}</pre>
              {barred ? (
                <small>{barred}</small>
              ) : (
                <button type="button" onClick={() => offer(restoration(key, found, one, utf8(summary)))}>
                  Restore
                </button>
              )}
            </li>
          );
        })}
      </ol>
      {answer?.end && !problem && <p className="legend">{answer.end}</p>}
      {answer?.end === "" && (
        <button type="button" onClick={() => setMost(most + HISTORY_PAGE)}>
          Show older
        </button>
      )}
    </>
  );
}

function summaryOf(past: Past): string {
  if (past.kind === "stream") return plural(itemsOf(past.value).length, "entry", "entries");
  const args = (past.value.kind === "bytes" ? [past.value] : itemsOf(past.value).slice(0, LETTERS_MAX))
    .flatMap((one) => ("items" in one ? one.items : [one]))
    .map((one) => truncated(rawOf(one), 4 * LETTERS_MAX))
    .map(TYPES[past.kind].isJson ? printableJson : show);
  const parts = TYPES[past.kind].isPaired
    ? args.flatMap((word, place) =>
        place % 2 === 0 ? [`${word}: ${args[place + 1] ?? ""}`] : [],
      )
    : args;
  const text = parts.join(TYPES[past.kind].text ? "" : "\n");
  return text.length > LETTERS_MAX ? `${text.slice(0, LETTERS_MAX)} …` : text || "(empty)";
}
