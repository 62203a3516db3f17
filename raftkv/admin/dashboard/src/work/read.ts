// Reads a key's value and history, limited to what the page shows.

import type { Channel } from "./channel";
import type { Reply, Argument } from "./resp";
import { binaryOf, fieldsOf, itemsOf, numberOf, rawOf, textOf } from "./text";

// Longer strings are truncated for display and cannot be edited.
export const STRING_BYTES_MAX = 65_536;
export const PAGE = 100;
const SCAN_COUNT = 200;
const SLICE_MS = 20;

export type Kind = "string" | "hash" | "list" | "set" | "zset" | "stream";

/** One item of a collection; its fields depend on the key's type. */
export interface Item {
  /** Field, position, member or id. */
  name: Uint8Array;
  /** Value of a field or an element, score of a member; field, value, ... of an entry. */
  values: Uint8Array[];
}

export interface Value {
  kind: Kind;
  /** Bytes of a string; else the number of items. */
  length: number;
  /** The bytes of a string, or their beginning. */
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
  const kind = textOf(type);
  if (kind === "none") return null;
  const value = await readValue(channel, key, kind as Kind, most);
  const left_ms = numberOf(left);
  return {
    value,
    size: numberOf(size),
    endsAt_ms: left_ms < 0 ? null : Date.now() + left_ms,
    revision: numberOf(itemsOf(revisions)[0]),
  };
}

async function readValue(
  channel: Channel,
  key: Uint8Array,
  kind: Kind,
  most: number,
): Promise<Value> {
  const part = async (length: Argument[], items: Promise<Item[]>): Promise<Value> => {
    const [count, read] = await Promise.all([channel.ask(...length), items]);
    return { kind, length: numberOf(count), text: new Uint8Array(), items: read };
  };
  switch (kind) {
    case "string": {
      const [length, text] = await Promise.all([
        channel.ask("STRLEN", key),
        channel.ask("GETRANGE", key, 0, STRING_BYTES_MAX - 1),
      ]);
      return { kind, length: numberOf(length), text: rawOf(text), items: [] };
    }
    case "hash":
      return part(["HLEN", key], scan(channel, "HSCAN", key, most, 2));
    case "set":
      return part(["SCARD", key], scan(channel, "SSCAN", key, most, 1));
    case "list":
      return part(
        ["LLEN", key],
        channel
          .ask("LRANGE", key, 0, most - 1)
          .then((reply) =>
            itemsOf(reply).map((one, place) => ({ name: numbered(place), values: [rawOf(one)] })),
          ),
      );
    case "zset":
      return part(
        ["ZCARD", key],
        channel.ask("ZRANGE", key, 0, most - 1, "WITHSCORES").then((reply) =>
          itemsOf(reply).map((pair) => {
            const [member, score] = itemsOf(pair);
            return { name: rawOf(member), values: [rawOf(score)] };
          }),
        ),
      );
    case "stream":
      return part(
        ["XLEN", key],
        channel.ask("XREVRANGE", key, "+", "-", "COUNT", most).then((reply) =>
          itemsOf(reply).map((entry) => {
            const [id, fields] = itemsOf(entry);
            return { name: rawOf(id), values: itemsOf(fields).map(rawOf) };
          }),
        ),
      );
  }
}

function numbered(place: number): Uint8Array {
  return new TextEncoder().encode(String(place));
}

/** Scan a hash or set, dropping the duplicates that a scan can return. */
async function scan(
  channel: Channel,
  command: string,
  key: Uint8Array,
  most: number,
  width: 1 | 2,
): Promise<Item[]> {
  const found = new Map<string, Item>();
  let cursor = "0";
  do {
    const [next, page] = itemsOf(await channel.ask(command, key, cursor, "COUNT", SCAN_COUNT));
    const args = itemsOf(page).map(rawOf);
    for (let place = 0; place < args.length; place += width) {
      const name = args[place] as Uint8Array;
      found.set(binaryOf(name), {
        name,
        values: width === 2 ? [args[place + 1] as Uint8Array] : [],
      });
    }
    cursor = textOf(next);
  } while (cursor !== "0" && found.size < most);
  const items = [...found.entries()].slice(0, most);
  items.sort(([a], [b]) => (a < b ? -1 : 1));
  return items.map(([, item]) => item);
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
  for (let at = before - 1; past.length < most;) {
    if (at < 1) return { past, end: "made" };
    const reply = await channel.request(["KV", "GET", key, "REV", at]);
    if (reply.kind === "error") return { past, end: "forgotten" };
    if (reply.kind === "null") return { past, end: "made" };
    const fields = fieldsOf(reply);
    const revision = numberOf(fields.get("modify_revision"));
    past.push({
      revision,
      version: numberOf(fields.get("version")),
      kind: textOf(fields.get("type")) as Kind,
      value: fields.get("value") ?? { kind: "null" },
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
  const stop = await channel.watch(
    key,
    (what, items) => {
      const revision = numberOf(items[0]);
      if (what === "compacted") reached = newest;
      else reached = revision;
      if (what !== "events") return;
      const isThere = itemsOf(items[1]).some((event) => textOf(itemsOf(event)[0]) === "put");
      end = isThere ? 0 : revision;
    },
    numberOf(history.get("oldest")) + 1,
  );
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
