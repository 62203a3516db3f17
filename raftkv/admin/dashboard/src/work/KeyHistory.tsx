// A key's earlier revisions, as far back as the history reaches.

import { useState } from "react";

import { count, plural } from "../format";
import { type Channel, Failure } from "./channel";
import type { Plan } from "./Confirm";
import { READ_BYTES_MAX, TYPES } from "./dataTypes";
import { writeAt } from "./edit";
import { useQuery } from "./hooks";
import { type Found, HISTORY_PAGE, type Past, readEnd, readPast } from "./read";
import type { Argument } from "./resp";
import { type Binary, bytesOf, itemsOf, printableJson, rawOf, show, truncated } from "./text";

const LETTERS_MAX = 400;

interface Props {
  channel: Channel;
  name: Binary;
  /** Null if the key does not exist. */
  found: Found | null;
  plan(plan: Plan): void;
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

function List({ channel, name, found, plan }: Props) {
  const [most, setMost] = useState(HISTORY_PAGE);
  const key = bytesOf(name);
  const revision = found?.revision ?? 0;
  const { answer, problem } = useQuery(channel, `${revision} ${most} ${name}`, async (node) => {
    const before = revision || (await readEnd(node, key));
    if (before === 0) return { past: [], end: "forgotten" as const };
    return readPast(node, key, before, most);
  });
  const [last, setLast] = useState(answer);
  if (answer !== null && answer !== last) setLast(answer);
  if (last === null) return <p className="nothing">{problem || "Loading …"}</p>;
  const { past, end } = last;
  return (
    <>
      <ol className="past">
        {past.map((one) => (
          <li key={one.revision}>
            <small>
              revision {count(one.revision)},{" "}
              {one.version === 1 ? "created" : `version ${count(one.version)}`}
            </small>
            <pre>{summaryOf(one)}</pre>
            {TYPES[one.kind].restore && (
              <button type="button" onClick={() => plan(restoration(channel, key, found, one))}>
                Restore
              </button>
            )}
          </li>
        ))}
      </ol>
      {end === "made" && (
        <p className="legend">
          {past.length === 0 ? "There are no earlier revisions." : "The key did not exist before that."}
        </p>
      )}
      {end === "forgotten" && (
        <p className="legend">
          The history has no {past.length === 0 ? "" : "older "}revisions of this key.
        </p>
      )}
      {end === null && (
        <button type="button" onClick={() => setMost(most + HISTORY_PAGE)}>
          Show older
        </button>
      )}
    </>
  );
}

/** Flatten a value to arguments: fields and values, members and scores. */
function argumentsOf(past: Past): Uint8Array[] {
  if (past.value.kind === "bytes") return [past.value.bytes];
  return itemsOf(past.value).flatMap((one) =>
    "items" in one ? one.items.map(rawOf) : [rawOf(one)],
  );
}

function summaryOf(past: Past): string {
  if (past.kind === "stream") return plural(itemsOf(past.value).length, "entry", "entries");
  const args = argumentsOf(past)
    .slice(0, LETTERS_MAX)
    .map((one) => truncated(one, 4 * LETTERS_MAX))
    .map(TYPES[past.kind].isJson ? printableJson : show);
  const parts = TYPES[past.kind].isPaired
    ? args.flatMap((word, place) =>
        place % 2 === 0 ? [`${word}: ${args[place + 1] ?? ""}`] : [],
      )
    : args;
  const text = parts.join(TYPES[past.kind].text ? "" : "\n");
  return text.length > LETTERS_MAX ? `${text.slice(0, LETTERS_MAX)} …` : text || "(empty)";
}

function restoration(channel: Channel, key: Uint8Array, found: Found | null, past: Past): Plan {
  const { text, isJson, restore } = TYPES[past.kind];
  const write = restore?.(key, argumentsOf(past)) ?? [];
  // Unlike SET, JSON.SET does not replace a value of another type.
  const deletes = !text || (isJson && found !== null && found.value.kind !== past.kind);
  const writes: Argument[][] = deletes ? [["DEL", key], write] : [write];
  return {
    title: `Restore ${show(key)}?`,
    meaning: `The key is set to its value at revision ${count(past.revision)}. The current value stays in the history.${
      deletes ? " Its TTL is removed." : ""
    } If another client changes the key first, nothing is written.`,
    action: "Restore",
    done: "Restored",
    run: async () => {
      if (await writeAt(channel, key, found?.revision ?? 0, writes)) return;
      throw new Failure("refused", "the key has just changed. Review it and try again");
    },
  };
}
