// The one path by which the page writes to a key: look, decide, then write if the key is as it was.

import { type Channel, Failure, failureOf } from "./channel";
import type { Kind } from "./dataTypes";
import type { Argument, Reply } from "./resp";
import { itemsOf, numberOf, textOf } from "./text";

// A retry is needed only if another part of the key changed concurrently.
const ATTEMPTS = 20;
// Even a blind step first requires the key as it was read, so only a busy key is written unseen.
const EXACT_ATTEMPTS = 2;
/** What fits into one transaction under a node's default limits. */
export const TRANSACTION_MAX = { commands: 130_000, words: 1_000_000, bytes: 40_000_000 };

/** What can have a TTL. */
export type Holder = "key" | "field";

/** A TTL that the user has to choose. */
export interface Question {
  of: Holder;
  /** The former deadline by the browser's clock: null if there was none, undefined if unknown. */
  endsAt_ms: number | null | undefined;
  /** Whether a new TTL is proposed, and not the former one. */
  isNew?: boolean;
}

/** What the user has entered. */
export interface Input {
  name: Uint8Array;
  content: Uint8Array;
  /** The answers to the step's questions; null for no TTL. */
  ttl_ms: Partial<Record<Holder, number | null>>;
}

/** A key at the moment of a write. */
export interface Now {
  revision: number;
  kind: Kind | "none";
  /** The replies to the step's reads, which may be errors. */
  replies: Reply[];
}

/** What one button does. It is fixed when the button appears. */
export interface Step {
  action: string;
  reads?: Argument[][];
  questions?: Question[];
  /** Whether the commands are right for any content of the key, so that no write can hinder them. */
  isBlind?: boolean;
  /** `input` is absent until the user presses the button. */
  decide(now: Now, input?: Input): Conflict | Go;
}

export interface Go {
  commands(input: Input): Argument[][];
  /** Why nothing was written if the first command replies 0. */
  ifZero?: string;
  /** Why the commands need memory, if the user would not expect that. */
  ifFull?: string;
}

/** The key is not as the user saw it. */
export interface Conflict {
  reason: string;
  /** The content that another client has written. */
  theirs?: Uint8Array;
  /** What the user may do, now that they know. */
  instead?: Step;
}

/** Read a key's state, and let a step decide on it. */
export async function look(channel: Channel, key: Uint8Array, step: Step, input?: Input): Promise<[Now, Conflict | Go]> {
  // The revision is read first, so any later change makes the transaction's compare fail.
  const [revisions, kind, ...replies] = await Promise.all([
    channel.ask("KV", "REVISIONS", key),
    channel.ask("TYPE", key),
    ...(step.reads ?? []).map((args) => tryRead(channel, args)),
  ]).catch((error: unknown) => {
    // A failed read has no effect, so the outcome is definite.
    if (!(error instanceof Failure) || error.fate === "refused") throw error;
    throw new Failure("refused", "the cluster did not reply in time. Nothing was written");
  });
  const now = { revision: numberOf(itemsOf(revisions)[0]), kind: textOf(kind) as Now["kind"], replies };
  return [now, step.decide(now, input)];
}

/** Execute a step once, or return the conflict. Throws a `Failure` if refused or of unknown outcome. */
export async function write(channel: Channel, key: Uint8Array, step: Step, input: Input): Promise<Conflict | null> {
  for (let attempt = 0; attempt < ATTEMPTS; attempt += 1) {
    const [now, decision] = await look(channel, key, step, input);
    if ("reason" in decision) return decision;
    const isExact = !step.isBlind || attempt < EXACT_ATTEMPTS;
    const results = await transact(channel, key, now, isExact, packed(decision.commands(input))).catch((error: unknown) => {
      if (!decision.ifFull || !(error instanceof Failure) || !/\bOOM\b/.test(error.reply)) throw error;
      throw new Failure("refused", decision.ifFull);
    });
    if (results === null) continue;
    const [first, ...others] = results;
    if (textOf(checked(first)) === "0" && decision.ifZero) throw new Failure("refused", decision.ifZero);
    const error = others.find((one) => one.kind === "error");
    if (error) throw new Failure("unknown", `Only a part was written: ${textOf(error)}`);
    return null;
  }
  throw new Failure("refused", "the key changes too fast. Nothing was written");
}

/** Execute commands if the key is as it was, and return their replies; else null. */
async function transact(channel: Channel, key: Uint8Array, { revision, kind }: Now, isExact: boolean, commands: Argument[]) {
  const compares = [
    ...[key, "EXISTS", "=", kind === "none" ? 0 : 1],
    ...(isExact ? [key, "MODIFY", "=", revision] : [key, "CREATE", "<", revision + 1]),
  ];
  const reply = await channel.request(["KV", "TXN", 2, ...compares, ...commands, 0]);
  // A compare needs permission for KV GET. KV EXEC does not, but can only require the exact revision.
  if (deniesGet(reply)) {
    const results = checked(await channel.request(["KV", "EXEC", 1, key, revision, ...commands]));
    return results?.kind === "null" ? null : itemsOf(results);
  }
  const [held, results] = itemsOf(checked(reply));
  return numberOf(held) === 0 ? null : itemsOf(results);
}

/** Whether a reply says that the user may not run KV GET. */
export function deniesGet(reply: Reply): boolean {
  return reply.kind === "error" && /^NOPERM .*'kv\|get'/.test(reply.text);
}

/** Lay out commands as a branch of KV TXN. A node would drop the connection for too large a one. */
function packed(commands: Argument[][]): Argument[] {
  const words = commands.flatMap((args) => [args.length, ...args]);
  const bytes = words.reduce<number>((sum, word) => sum + (word instanceof Uint8Array ? word.length : 0), 0);
  const most = TRANSACTION_MAX;
  if (commands.length > most.commands || words.length > most.words || bytes > most.bytes) {
    throw new Failure("refused", "the value is too large for one request. Nothing was written");
  }
  return [commands.length, ...words];
}

/** Return a reply; throw a `Failure` if it is an error. */
export function checked(reply: Reply | undefined): Reply | undefined {
  if (reply?.kind === "error") throw failureOf(reply.text);
  return reply;
}

/** Send a read whose refusal is an answer, such as NOPERM; throw only if a retry may succeed. */
export async function tryRead(channel: Channel, args: Argument[]): Promise<Reply> {
  const reply = await channel.request(args);
  if (reply.kind === "error" && failureOf(reply.text).isTransient) checked(reply);
  return reply;
}
