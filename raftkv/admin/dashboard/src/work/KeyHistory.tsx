// A key's earlier revisions, as far back as the history reaches.

import { useState } from "react";

import { count, plural } from "../format";
import { type Channel, Failure } from "./channel";
import type { Plan } from "./Confirm";
import { TYPES } from "./dataTypes";
import { writeAt } from "./edit";
import { useQuery } from "./hooks";
import { type Found, type Past, readEnd, readPast } from "./read";
import type { Argument } from "./resp";
import { type Binary, bytesOf, itemsOf, rawOf, show } from "./text";

const PAGE = 10;
const LETTERS_MAX = 400;
// Each revision is fetched in full, so the history of larger keys is not listed.
const SIZE_MAX = 1_000_000;

interface Props {
  channel: Channel;
  name: Binary;
  /** Null if the key does not exist. */
  found: Found | null;
  plan(plan: Plan): void;
}

export function KeyHistory(props: Props) {
  const [isOpen, setOpen] = useState(false);
  const isLarge = (props.found?.size ?? 0) > SIZE_MAX;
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
  const [most, setMost] = useState(PAGE);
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
            {writesOf(key, one) !== null && (
              <button type="button" onClick={() => plan(restoration(channel, key, revision, one))}>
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
        <button type="button" onClick={() => setMost(most + PAGE)}>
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
  const args = argumentsOf(past).slice(0, LETTERS_MAX).map(show);
  const parts = TYPES[past.kind].isPaired
    ? args.flatMap((word, place) =>
        place % 2 === 0 ? [`${word}: ${args[place + 1] ?? ""}`] : [],
      )
    : args;
  const text = parts.join(TYPES[past.kind].text ? "" : "\n");
  return text.length > LETTERS_MAX ? `${text.slice(0, LETTERS_MAX)} …` : text || "(empty)";
}

/** Return the commands that restore a revision; null if its type cannot be restored. */
function writesOf(key: Uint8Array, past: Past): Argument[][] | null {
  const write = TYPES[past.kind].restore?.(key, argumentsOf(past));
  if (!write) return null;
  return TYPES[past.kind].text ? [write] : [["DEL", key], write];
}

function restoration(channel: Channel, key: Uint8Array, revision: number, past: Past): Plan {
  return {
    title: `Restore ${show(key)}?`,
    meaning: `The key is set to its value at revision ${count(past.revision)}. The current value stays in the history.${
      TYPES[past.kind].text ? "" : " Its TTL is removed."
    } If another client changes the key first, nothing is written.`,
    action: "Restore",
    done: "Restored",
    run: async () => {
      if (await writeAt(channel, key, revision, writesOf(key, past) ?? [])) return;
      throw new Failure("refused", "the key has just changed. Review it and try again");
    },
  };
}
