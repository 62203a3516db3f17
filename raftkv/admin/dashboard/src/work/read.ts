// Reads a key's value and history, limited to what the page shows.

import { type Channel, Failure, type WatchListener } from "./channel";
import { type Item, type Kind, READ_BYTES_MAX, STRING_BYTES_MAX, TYPES } from "./dataTypes";
import { deniesGet, tryRead } from "./edit";
import type { Reply } from "./resp";
import { fieldsOf, itemsOf, numberOf, textOf } from "./text";

export const PAGE = 100;
export const HISTORY_PAGE = 10;
const SLICE_MS = 20;
// A past value with more items or bytes fills a page of the history.
const PAST_ITEMS_MAX = 10_000;

export interface Value {
  kind: Kind;
  /** Bytes of a string or document; else the number of items. */
  length: number;
  /** Those bytes, or their beginning; empty for a document that is too large to read. */
  text: Uint8Array;
  items: Item[];
}

export interface Found {
  value: Value;
  /** Memory used by the key, as `maxmemory` counts it. */
  size: number;
  /** Expire time by the browser's clock; null without a TTL. */
  endsAt_ms: number | null;
  revision: number;
  /** How much the history can hold; null if the user may not ask. */
  historyBytes: number | null;
}

/** Read a key with at most `most` items; null if it does not exist. */
export async function readKey(
  channel: Channel,
  key: Uint8Array,
  most: number,
): Promise<Found | null> {
  // The revision is read first, so a write that compares it never replaces anything newer than what is shown.
  const [revisions, type, left, size, history] = await Promise.all([
    channel.ask("KV", "REVISIONS", key),
    channel.ask("TYPE", key),
    channel.ask("PTTL", key),
    channel.ask("MEMORY", "USAGE", key),
    tryRead(channel, ["KV", "HISTORY"]),
  ]);
  const limits = fieldsOf(history);
  const kind = textOf(type) as Kind | "none";
  if (kind === "none") return null;
  const measured = channel.ask(...TYPES[kind].length, key).then(numberOf);
  const [length, text, items] = await Promise.all([
    measured,
    TYPES[kind].text?.(channel, key, measured) ?? new Uint8Array(),
    TYPES[kind].items?.(channel, key, most) ?? [],
  ]);
  const left_ms = numberOf(left);
  return {
    value: { kind, length, text, items },
    size: numberOf(size),
    endsAt_ms: left_ms < 0 ? null : Date.now() + left_ms,
    revision: numberOf(itemsOf(revisions)[0]),
    historyBytes: history.kind === "error" ? null : numberOf(limits.get("revisions_kept")) && numberOf(limits.get("bytes_kept")),
  };
}

/** Return whether the user may run KV GET. A large value is not read for that. */
export async function tryGet(channel: Channel, key: Uint8Array, { size }: Found): Promise<boolean> {
  return !deniesGet(await tryRead(channel, ["KV", "GET", key, ...(size > STRING_BYTES_MAX ? ["REV", 1] : [])]));
}

/** One earlier revision of a key. */
export interface Past {
  /** The revision that wrote this value. */
  revision: number;
  /** Number of writes to the key since its creation. */
  version: number;
  kind: Kind;
  value: Reply;
  /** Its deadline by the browser's clock: null if it had none, undefined if that is unknown. */
  endsAt_ms: number | null | undefined;
}

export interface History {
  /** Newest first. */
  past: Past[];
  /** Why the list ends; empty if it can go on. */
  end: string;
}

/** Return a key's values before a revision, or all of them if that is 0, also across deletions. */
export async function readPast(channel: Channel, key: Uint8Array, before: number, most: number): Promise<History> {
  const past: Past[] = [];
  let changes = before === 0 ? await readChanges(channel, key) : null;
  let at = changes?.newest ?? before - 1;
  try {
    for (let left = most; left > 0;) {
      const reply = at < 1 ? undefined : await channel.ask("KV", "GET", key, "REV", at);
      if (reply?.kind !== "map") {
        // The key was missing then. Only a watch can tell when it had been deleted.
        changes ??= await readChanges(channel, key);
        const deleted = changes.deletions.findLast((revision) => revision <= at);
        if (deleted === undefined) return { past, end: `The history has no ${past.length > 0 ? "older" : "earlier"} revisions of this key.` };
        at = deleted - 1;
        continue;
      }
      const fields = fieldsOf(reply);
      const revision = numberOf(fields.get("modify_revision"));
      const value: Reply = fields.get("value") ?? { kind: "null" };
      const isLarge = value.kind === "bytes" ? value.bytes.length > READ_BYTES_MAX : itemsOf(value).length > PAST_ITEMS_MAX;
      left -= isLarge ? HISTORY_PAGE : 1;
      const kind = textOf(fields.get("type")) as Kind;
      past.push({ revision, version: numberOf(fields.get("version")), kind, value, endsAt_ms: changes?.deadlines.get(revision) });
      at = revision - 1;
    }
  } catch (error) {
    if (!(error instanceof Failure) || error.isTransient) throw error;
    const why = error.reply.includes("is compacted") ? "The history does not reach back further" : error.message;
    return { past, end: `Older revisions cannot be read. ${why}.` };
  }
  return { past, end: "" };
}

/** Replay the history of a key, for the revisions that deleted it and the deadlines that it had. */
async function readChanges(channel: Channel, key: Uint8Array) {
  const [history, time] = await Promise.all([channel.ask("KV", "HISTORY").then(fieldsOf), tryRead(channel, ["TIME"])]);
  const [seconds, micros] = itemsOf(time).map(numberOf);
  const ahead_ms = seconds === undefined ? 0 : Date.now() - seconds * 1000 - (micros ?? 0) / 1000;
  const newest = numberOf(history.get("newest"));
  const deletions: number[] = [];
  const deadlines = new Map<number, number | null>();
  let reached = 0;
  const listener: WatchListener = (what, items) => {
    reached = what === "compacted" ? Infinity : numberOf(items[0]);
    if (what !== "events") return;
    const [kind, , , , deadline] = itemsOf(itemsOf(items[1]).at(-1));
    if (textOf(kind) === "put") deadlines.set(reached, numberOf(deadline) ? numberOf(deadline) + ahead_ms : null);
    else deletions.push(reached);
  };
  const stop = await channel.watch(key, listener, numberOf(history.get("oldest")) + 1).catch((error: unknown) => {
    // The user may have got its access later, or the history has moved on.
    const oldest = error instanceof Failure && /the oldest available is (\d+)/.exec(error.reply);
    if (!oldest) throw error;
    return channel.watch(key, listener, Number(oldest[1]));
  });
  const { generation } = channel;
  try {
    // The node replays the history in slices; KV PROGRESS asks how far it has got.
    while (reached < newest && channel.generation === generation) {
      await channel.ask("KV", "PROGRESS");
      await new Promise((wake) => window.setTimeout(wake, SLICE_MS));
    }
  } finally {
    stop();
  }
  if (reached < newest || reached === Infinity) throw new Failure("refused", "The reading of the history was interrupted", true);
  return { newest, deletions, deadlines };
}
