// How each part of a value is read, written and removed, so that it can be changed safely. Pure.

import type { Change } from "./edit";
import type { Item, Kind } from "./read";
import type { Argument } from "./resp";
import { utf8 } from "./text";

export interface Part extends Omit<Change, "writes"> {
  /** Name shown to the user, such as `the field`. */
  title: string;
  /** Returns the commands that write a new value. */
  write(content: Uint8Array): Argument[][];
}

/** Column headings by key type. */
export const COLUMNS: Record<Kind, string[]> = {
  string: [],
  hash: ["Field", "Value"],
  list: ["Position", "Value"],
  set: ["Member"],
  zset: ["Member", "Score"],
  stream: ["Entry", "Fields"],
};

/** Singular and plural name of an item, by key type. */
export const NOUNS: Record<Kind, [one: string, many: string]> = {
  string: ["byte", "bytes"],
  hash: ["field", "fields"],
  list: ["element", "elements"],
  set: ["member", "members"],
  zset: ["member", "members"],
  stream: ["entry", "entries"],
};

/** Describe an edit of a whole string; `seen` is null if the key does not exist. */
export function wholeString(key: Uint8Array, seen: Uint8Array | null): Part {
  return {
    key,
    title: "the value",
    read: ["GET", key],
    seen,
    write: (content) => [["SET", key, content, "KEEPTTL"]],
  };
}

/** Return how the content of an item is changed; null if the item has no editable content. */
export function contentOf(kind: Kind, key: Uint8Array, item: Item): Part | null {
  const seen = item.values[0] ?? null;
  const { name } = item;
  switch (kind) {
    case "hash":
      return {
        key,
        title: "the field",
        read: ["HGET", key, name],
        seen,
        write: (content) => [["HSET", key, name, content]],
      };
    case "list":
      return {
        key,
        title: "the element",
        read: ["LINDEX", key, name],
        seen,
        write: (content) => [["LSET", key, name, content]],
      };
    case "zset":
      return {
        key,
        title: "the score",
        read: ["ZSCORE", key, name],
        seen,
        write: (content) => [["ZADD", key, "XX", content, name]],
      };
    default:
      return null;
  }
}

/** Return the change that removes an item, provided it is unchanged. */
export function removalOf(kind: Kind, key: Uint8Array, item: Item): Change {
  const { name } = item;
  const seen = item.values[0] ?? null;
  switch (kind) {
    case "hash":
      return { key, read: ["HGET", key, name], seen, writes: [["HDEL", key, name]] };
    case "zset":
      return { key, read: ["ZSCORE", key, name], seen, writes: [["ZREM", key, name]] };
    case "list": {
      // LREM removes by value, so first replace the element with a unique marker.
      const mark = utf8(`to be removed ${crypto.getRandomValues(new Uint32Array(4)).join(" ")}`);
      const writes: Argument[][] = [
        ["LSET", key, name, mark],
        ["LREM", key, 1, mark],
      ];
      return { key, read: ["LINDEX", key, name], seen, writes };
    }
    case "stream":
      return { key, read: ["EXISTS", key], seen: utf8("1"), writes: [["XDEL", key, name]] };
    default:
      return {
        key,
        read: ["SISMEMBER", key, name],
        seen: utf8("1"),
        writes: [["SREM", key, name]],
      };
  }
}

/** Return the command that adds an item without overwriting an existing one. */
export function additionOf(kind: Kind, key: Uint8Array, name: string, content: string): Argument[] {
  switch (kind) {
    case "hash":
      return ["HSETNX", key, name, content];
    case "list":
      return ["RPUSH", key, content];
    case "zset":
      return ["ZADD", key, "NX", content, name];
    case "stream":
      return ["XADD", key, "*", name, content];
    default:
      return ["SADD", key, name];
  }
}
