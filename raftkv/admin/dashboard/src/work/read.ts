// Reads a key's value and history, limited to what the page shows.

import { type Channel, Failure, type WatchListener } from "./channel";
import { type Item, type Kind, READ_BYTES_MAX, TYPES } from "./dataTypes";
import type { Reply } from "./resp";
import { fieldsOf, itemsOf, numberOf, textOf } from "./text";

export const PAGE = 100;
export const HISTORY_PAGE = 10;
const SLICE_MS = 20;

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
}

/** Read a key with at most `most` items; null if it does not exist. */
export async function readKey(
  channel: Channel,
  key: Uint8Array,
  most: number,
): Promise<Found | null> {
  const [type, left, size, revisions] = await Promise.all([
    channel.ask("TYPE", key),
    channel.ask("PTTL", key),
    channel.ask("MEMORY", "USAGE", key),
    channel.ask("KV", "REVISIONS", key),
  ]);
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
  };
}

/** One earlier revision of a key. */
export interface Past {
  /** The revision that wrote this value. */
  revision: number;
  /** Number of writes to the key since its creation. */
  version: number;
  kind: Kind;
  value: Reply;
}

/** Return a key's values before a revision, newest first, and why the list ends. */
export async function readPast(
  channel: Channel,
  key: Uint8Array,
  before: number,
  most: number,
): Promise<{ past: Past[]; end: "made" | "forgotten" | null }> {
  const past: Past[] = [];
  for (let at = before - 1, left = most; left > 0;) {
    if (at < 1) return { past, end: "made" };
    const reply = await channel.request(["KV", "GET", key, "REV", at]);
    if (reply.kind === "error") return { past, end: "forgotten" };
    if (reply.kind === "null") return { past, end: "made" };
    const fields = fieldsOf(reply);
    const revision = numberOf(fields.get("modify_revision"));
    const value: Reply = fields.get("value") ?? { kind: "null" };
    // A large text counts as a whole page.
    left -= value.kind === "bytes" && value.bytes.length > READ_BYTES_MAX ? HISTORY_PAGE : 1;
    past.push({
      revision,
      version: numberOf(fields.get("version")),
      kind: textOf(fields.get("type")) as Kind,
      value,
    });
    at = revision - 1;
  }
  return { past, end: null };
}

/** Return the revision that last deleted a key; 0 if the history has none. */
export async function readEnd(channel: Channel, key: Uint8Array): Promise<number> {
  const history = fieldsOf(await channel.ask("KV", "HISTORY"));
  const newest = numberOf(history.get("newest"));
  let end = 0;
  let reached = 0;
  const listener: WatchListener = (what, items) => {
    const revision = numberOf(items[0]);
    if (what === "compacted") reached = newest;
    else reached = revision;
    if (what !== "events") return;
    const isThere = itemsOf(items[1]).some((event) => textOf(itemsOf(event)[0]) === "put");
    end = isThere ? 0 : revision;
  };
  const stop = await channel.watch(key, listener, numberOf(history.get("oldest")) + 1).catch((error: unknown) => {
    // The user may have got its access later.
    const oldest = error instanceof Failure && /the oldest available is (\d+)/.exec(error.reply);
    if (!oldest) throw error;
    return channel.watch(key, listener, Number(oldest[1]));
  });
  try {
    // The node replays the history in slices; KV PROGRESS asks how far it has got.
    while (reached < newest) {
      await channel.ask("KV", "PROGRESS");
      await new Promise((wake) => window.setTimeout(wake, SLICE_MS));
    }
  } finally {
    stop();
  }
  return end;
}
