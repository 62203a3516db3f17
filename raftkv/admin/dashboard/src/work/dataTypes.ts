// How the page names, reads and changes each data type: one row of `TYPES`.

import type { Channel } from "./channel";
import { tryRead } from "./edit";
import type { Argument, Reply } from "./resp";
import { binaryOf, itemsOf, numberOf, rawOf, textOf, utf8 } from "./text";

// Longer strings and documents are truncated for display and cannot be edited.
export const STRING_BYTES_MAX = 65_536;
// Limit for a value that can only be read in full: a document, or a past revision.
export const READ_BYTES_MAX = 1_000_000;
const SCAN_COUNT = 200;

export type Kind = "string" | "hash" | "list" | "set" | "zset" | "stream" | "ReJSON-RL";

/** One item of a collection; its fields depend on the key's type. */
export interface Item {
  /** Field, position, member or id. */
  name: Uint8Array;
  /** Value of a field or an element, score of a member; field, value, ... of an entry. */
  values: Uint8Array[];
  /** When a field expires, by the browser's clock; absent without a TTL. */
  endsAt_ms?: number;
}

/** A type has either `text`, or `items` with `columns`, `remove` and `add`. */
interface DataType {
  /** Name shown to the user, if not that of TYPE. */
  label?: string;
  /** What `length` counts. */
  nouns: [one: string, many: string];
  /** The command that returns a key's length. */
  length: string[];
  text?(channel: Channel, key: Uint8Array, length: Promise<number>): Promise<Uint8Array>;
  /** JSON stays text in the page, because parsing would round its numbers. */
  isJson?: boolean;
  items?(channel: Channel, key: Uint8Array, most: number): Promise<Item[]>;
  columns?: string[];
  /** Whether a past value alternates names and contents. */
  isPaired?: boolean;
  /** What an edit changes; absent if items have no editable content. */
  edit?: {
    title: string;
    read(key: Argument, name: Argument): Argument[];
    write(key: Argument, name: Argument, content: Argument): Argument[];
  };
  remove?(key: Argument, name: Argument): Argument[][];
  /** Adds an item without overwriting an existing one. */
  add?(key: Argument, name: Argument, content: Argument): Argument[];
  /** Writes a value of KV GET to a missing key. */
  restore(key: Argument, value: Reply): Argument[][];
}

export const TYPES: Record<Kind, DataType> = {
  string: {
    nouns: ["byte", "bytes"],
    length: ["STRLEN"],
    text: (channel, key) => channel.ask("GETRANGE", key, 0, STRING_BYTES_MAX - 1).then(rawOf),
    edit: {
      title: "the value",
      read: (key) => ["GET", key],
      write: (key, _, content) => ["SET", key, content, "KEEPTTL"],
    },
    restore: (key, value) => [["SET", key, rawOf(value), "KEEPTTL"]],
  },
  hash: {
    nouns: ["field", "fields"],
    length: ["HLEN"],
    items: async (channel, key, most) => {
      const items = await scan(channel, "HSCAN", key, most, 2);
      const ttls = itemsOf(await tryRead(channel, ["HPTTL", key, "FIELDS", items.length, ...items.map((one) => one.name)]));
      return items.map((item, place) => {
        const left_ms = numberOf(ttls[place]);
        return left_ms > 0 ? { ...item, endsAt_ms: Date.now() + left_ms } : item;
      });
    },
    columns: ["Field", "Value"],
    isPaired: true,
    edit: {
      title: "the field",
      read: (key, name) => ["HGET", key, name],
      write: (key, name, content) => ["HSET", key, name, content],
    },
    remove: (key, name) => [["HDEL", key, name]],
    add: (key, name, content) => ["HSETNX", key, name, content],
    restore: (key, value) => [["HSET", key, ...itemsOf(value).map(rawOf)]],
  },
  list: {
    nouns: ["element", "elements"],
    length: ["LLEN"],
    items: async (channel, key, most) => {
      const elements = itemsOf(await channel.ask("LRANGE", key, 0, most - 1));
      return elements.map((one, place) => ({ name: utf8(String(place)), values: [rawOf(one)] }));
    },
    columns: ["Position", "Value"],
    edit: {
      title: "the element",
      read: (key, name) => ["LINDEX", key, name],
      write: (key, name, content) => ["LSET", key, name, content],
    },
    remove: (key, name) => {
      // LREM removes by value, so first replace the element with a unique marker.
      const mark = utf8(`to be removed ${crypto.getRandomValues(new Uint32Array(4)).join(" ")}`);
      return [
        ["LSET", key, name, mark],
        ["LREM", key, 1, mark],
      ];
    },
    add: (key, _, content) => ["RPUSH", key, content],
    restore: (key, value) => [["RPUSH", key, ...itemsOf(value).map(rawOf)]],
  },
  set: {
    nouns: ["member", "members"],
    length: ["SCARD"],
    items: (channel, key, most) => scan(channel, "SSCAN", key, most, 1),
    columns: ["Member"],
    remove: (key, name) => [["SREM", key, name]],
    add: (key, name) => ["SADD", key, name],
    restore: (key, value) => [["SADD", key, ...itemsOf(value).map(rawOf)]],
  },
  zset: {
    label: "sorted set",
    nouns: ["member", "members"],
    length: ["ZCARD"],
    items: async (channel, key, most) =>
      itemsOf(await channel.ask("ZRANGE", key, 0, most - 1, "WITHSCORES"))
        .map(itemsOf)
        .map(([member, score]) => ({ name: rawOf(member), values: [rawOf(score)] })),
    columns: ["Member", "Score"],
    isPaired: true,
    edit: {
      title: "the score",
      read: (key, name) => ["ZSCORE", key, name],
      write: (key, name, score) => ["ZADD", key, score, name],
    },
    remove: (key, name) => [["ZREM", key, name]],
    add: (key, name, score) => ["ZADD", key, "NX", score, name],
    restore: (key, value) => [["ZADD", key, ...itemsOf(value).flatMap((pair) => itemsOf(pair).map(rawOf).reverse())]],
  },
  stream: {
    nouns: ["entry", "entries"],
    length: ["XLEN"],
    items: async (channel, key, most) =>
      itemsOf(await channel.ask("XREVRANGE", key, "+", "-", "COUNT", most))
        .map(itemsOf)
        .map(([id, fields]) => ({ name: rawOf(id), values: itemsOf(fields).map(rawOf) })),
    columns: ["Entry", "Fields"],
    remove: (key, name) => [["XDEL", key, name]],
    add: (key, name, content) => ["XADD", key, "*", name, content],
    restore: (key, value) =>
      itemsOf(value)
        .map(itemsOf)
        .map(([id, fields]) => ["XADD", key, rawOf(id), ...itemsOf(fields).map(rawOf)]),
  },
  "ReJSON-RL": {
    label: "JSON",
    nouns: ["byte", "bytes"],
    length: ["JSON.DEBUG", "MEMORY"],
    text: async (channel, key, length) =>
      (await length) > READ_BYTES_MAX
        ? new Uint8Array()
        : rawOf(await channel.ask("JSON.GET", key)).slice(0, STRING_BYTES_MAX),
    isJson: true,
    edit: {
      title: "the document",
      read: (key) => ["JSON.GET", key],
      write: (key, _, content) => ["JSON.SET", key, "$", content],
    },
    restore: (key, value) => [["JSON.SET", key, "$", rawOf(value)]],
  },
};

export function labelOf(kind: Kind): string {
  return TYPES[kind].label ?? kind;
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
