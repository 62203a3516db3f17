// What a key was before, as far back as the cluster remembers.

import { useState } from "react";

import { count, plural } from "../format";
import { type Channel, Failure } from "./channel";
import type { Plan } from "./Confirm";
import { writeAt } from "./edit";
import { useAsked } from "./hooks";
import { type Found, type Past, readEnd, readPast } from "./read";
import type { Word } from "./resp";
import { type Binary, bytesOf, itemsOf, rawOf, show } from "./text";

const PAGE = 10;
const LETTERS_MAX = 400;
// Every old content comes whole, so larger ones are left to those who ask for a certain one.
const SIZE_MAX = 1_000_000;

interface Props {
  channel: Channel;
  name: Binary;
  /** Null where there is no such key any more, or never was. */
  found: Found | null;
  plan(plan: Plan): void;
}

export function PastList(props: Props) {
  const [isOpen, setOpen] = useState(false);
  const isLarge = (props.found?.size ?? 0) > SIZE_MAX;
  return (
    <details open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>What it was before</summary>
      {isOpen && !isLarge && <List {...props} />}
      {isOpen && isLarge && (
        <p className="legend">
          It is too large for a list of what it was. KV GET with REV and a revision shows one
          content.
        </p>
      )}
    </details>
  );
}

function List({ channel, name, found, plan }: Props) {
  const [most, setMost] = useState(PAGE);
  const key = bytesOf(name);
  const revision = found?.revision ?? 0;
  const { answer, problem } = useAsked(channel, `${revision} ${most} ${name}`, async (node) => {
    const before = revision || (await readEnd(node, key));
    if (before === 0) return { past: [], end: "forgotten" as const };
    return readPast(node, key, before, most);
  });
  const [last, setLast] = useState(answer);
  if (answer !== null && answer !== last) setLast(answer);
  if (last === null) return <p className="nothing">{problem || "Looking …"}</p>;
  const { past, end } = last;
  return (
    <>
      <ol className="past">
        {past.map((one) => (
          <li key={one.revision}>
            <small>
              revision {count(one.revision)},{" "}
              {one.version === 1 ? "made" : `change ${count(one.version)}`}
            </small>
            <pre>{summaryOf(one)}</pre>
            {writesOf(key, one) !== null && (
              <button type="button" onClick={() => plan(putBack(channel, key, revision, one))}>
                Put back
              </button>
            )}
          </li>
        ))}
      </ol>
      {end === "made" && (
        <p className="legend">
          {past.length === 0 ? "This is its first content." : "Before that it did not exist."}
        </p>
      )}
      {end === "forgotten" && (
        <p className="legend">
          The cluster remembers nothing {past.length === 0 ? "of it" : "older"}.
        </p>
      )}
      {end === null && (
        <button type="button" onClick={() => setMost(most + PAGE)}>
          Further back
        </button>
      )}
    </>
  );
}

/** Flatten a value to its words: fields and values, members and scores. */
function wordsOf(past: Past): Uint8Array[] {
  if (past.value.kind === "bytes") return [past.value.bytes];
  return itemsOf(past.value).flatMap((one) =>
    "items" in one ? one.items.map(rawOf) : [rawOf(one)],
  );
}

function summaryOf(past: Past): string {
  if (past.kind === "stream") return plural(itemsOf(past.value).length, "entry", "entries");
  const words = wordsOf(past).slice(0, LETTERS_MAX).map(show);
  const isPaired = past.kind === "hash" || past.kind === "zset";
  const parts = isPaired
    ? words.flatMap((word, place) =>
        place % 2 === 0 ? [`${word}: ${words[place + 1] ?? ""}`] : [],
      )
    : words;
  const text = parts.join(past.kind === "string" ? "" : "\n");
  return text.length > LETTERS_MAX ? `${text.slice(0, LETTERS_MAX)} …` : text || "(empty)";
}

/** Return what makes a key that again; null where nothing can. */
function writesOf(key: Uint8Array, past: Past): Word[][] | null {
  const words = wordsOf(past);
  switch (past.kind) {
    case "string":
      return [["SET", key, ...words, "KEEPTTL"]];
    case "hash":
      return [
        ["DEL", key],
        ["HSET", key, ...words],
      ];
    case "list":
      return [
        ["DEL", key],
        ["RPUSH", key, ...words],
      ];
    case "set":
      return [
        ["DEL", key],
        ["SADD", key, ...words],
      ];
    case "zset": {
      const pairs = words.flatMap((word, place) =>
        place % 2 === 0 ? [words[place + 1] as Uint8Array, word] : [],
      );
      return [
        ["DEL", key],
        ["ZADD", key, ...pairs],
      ];
    }
    default:
      return null;
  }
}

function putBack(channel: Channel, key: Uint8Array, revision: number, past: Past): Plan {
  const isString = past.kind === "string";
  return {
    title: `Put back what ${show(key)} was?`,
    meaning: `It gets the content of revision ${count(past.revision)}, and what it is now moves into the history.${
      isString ? "" : " Its time to live ends."
    } If somebody changes it before that, nothing is written.`,
    action: "Put back",
    done: "Put back",
    run: async () => {
      if (await writeAt(channel, key, revision, writesOf(key, past) ?? [])) return;
      throw new Failure("refused", "it has just been changed. Look at it first");
    },
  };
}
