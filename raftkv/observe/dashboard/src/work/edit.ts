// Changes a part of a key if it still is what the visitor saw, whoever else is writing.

import { type Channel, Failure, failureOf } from "./channel";
import type { Reply, Word } from "./resp";
import { binaryOf, itemsOf, numberOf, rawOf } from "./text";

// Only changes of other parts of the key make another attempt necessary.
const ATTEMPTS = 20;

export interface Change {
  key: Uint8Array;
  /** Reads the part that is changed. */
  read: Word[];
  /** What it was when the visitor saw it; null where there was nothing. */
  seen: Uint8Array | null;
  writes: Word[][];
}

export type Outcome =
  | { kind: "done" }
  /** Somebody else was faster; nothing was written. */
  | { kind: "conflict"; theirs: Uint8Array | null };

/** Write, unless the part has changed. Throws a `Failure` where nobody can tell or the node refuses. */
export async function change(channel: Channel, wanted: Change): Promise<Outcome> {
  for (let attempt = 0; attempt < ATTEMPTS; attempt += 1) {
    const [revisions, current] = await look(channel, wanted);
    const theirs = current.kind === "null" ? null : rawOf(current);
    if (!isSame(theirs, wanted.seen)) return { kind: "conflict", theirs };
    const revision = numberOf(itemsOf(revisions)[0]);
    if (await writeAt(channel, wanted.key, revision, wanted.writes)) return { kind: "done" };
  }
  throw failureOf("ERR the key changes too fast. Nothing was written");
}

/** Return the revision of the key, and behind it the part. */
async function look(channel: Channel, wanted: Change): Promise<[Reply, Reply]> {
  try {
    // The revision first: what changes behind it makes the transaction do nothing.
    return await Promise.all([
      channel.ask("KV", "REVISIONS", wanted.key),
      channel.ask(...wanted.read),
    ]);
  } catch (error) {
    // However a read ends, it has changed nothing.
    if (!(error instanceof Failure) || error.fate === "refused") throw error;
    throw new Failure("refused", "the cluster did not answer in time. Nothing was written");
  }
}

/** Execute writes if the key still has that revision; return whether it had. */
export async function writeAt(
  channel: Channel,
  key: Uint8Array,
  revision: number,
  writes: Word[][],
): Promise<boolean> {
  const commands = writes.flatMap((words) => [words.length, ...words]);
  const reply = await channel.ask(
    ...["KV", "TXN", 1, key, "MODIFY", "=", revision, writes.length, ...commands, 0],
  );
  const [held, replies] = itemsOf(reply);
  const error = itemsOf(replies).find(
    (one): one is Reply & { kind: "error" } => one.kind === "error",
  );
  if (error !== undefined) throw failureOf(error.text);
  return numberOf(held) === 1;
}

function isSame(one: Uint8Array | null, other: Uint8Array | null): boolean {
  if (one === null || other === null) return one === other;
  return binaryOf(one) === binaryOf(other);
}
