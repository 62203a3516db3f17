// Compare-and-set for a string, a document or one item of a collection.

import { type Channel, Failure, failureOf } from "./channel";
import type { Reply, Argument } from "./resp";
import { isSame, itemsOf, numberOf, rawOf } from "./text";

// A retry is needed only if another part of the key changed concurrently.
const ATTEMPTS = 20;

export interface Change {
  key: Uint8Array;
  /** Reads the part that is changed. */
  read: Argument[];
  /** The value that the user saw; null if it did not exist. */
  seen: Uint8Array | null;
  writes: Argument[][];
}

export type Outcome =
  | { kind: "done" }
  /** Another client changed it first; nothing was written. */
  | { kind: "conflict"; theirs: Uint8Array | null };

/** Write, unless the part has changed. Throws a `Failure` if refused or of unknown outcome. */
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

/** Read the key's revision, then the part. */
async function look(channel: Channel, wanted: Change): Promise<[Reply, Reply]> {
  try {
    // Read the revision first: any later change makes the transaction's compare fail.
    return await Promise.all([
      channel.ask("KV", "REVISIONS", wanted.key),
      channel.ask(...wanted.read),
    ]);
  } catch (error) {
    // A failed read has no effect, so the outcome is definite.
    if (!(error instanceof Failure) || error.fate === "refused") throw error;
    throw new Failure("refused", "the cluster did not reply in time. Nothing was written");
  }
}

/** Execute writes if the key still has that revision; return whether it had. */
export async function writeAt(
  channel: Channel,
  key: Uint8Array,
  revision: number,
  writes: Argument[][],
): Promise<boolean> {
  const commands = writes.flatMap((args) => [args.length, ...args]);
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
