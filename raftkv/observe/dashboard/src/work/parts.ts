// How each part of a value is read, written and removed, so that it can be changed safely. Pure.

import type { Change } from "./edit";
import type { Item, Kind } from "./read";
import type { Word } from "./resp";
import { utf8 } from "./text";

export interface Part extends Omit<Change, "writes"> {
  /** What the visitor calls it: `the field name`. */
  title: string;
  /** Writes a new content. */
  write(content: Uint8Array): Word[][];
}

/** What the columns of a table of items are called. */
export const COLUMNS: Record<Kind, string[]> = {
  string: [],
  hash: ["Field", "Value"],
  list: ["Position", "Value"],
  set: ["Member"],
  zset: ["Member", "Score"],
  stream: ["Entry", "Fields"],
};

/** What an item is called. */
export const NOUNS: Record<Kind, [one: string, many: string]> = {
  string: ["byte", "bytes"],
  hash: ["field", "fields"],
  list: ["element", "elements"],
  set: ["member", "members"],
  zset: ["member", "members"],
  stream: ["entry", "entries"],
};

/** `seen`: null where there is no key yet. */
export function wholeString(key: Uint8Array, seen: Uint8Array | null): Part {
  return {
    key,
    title: "the value",
    read: ["GET", key],
    seen,
    write: (content) => [["SET", key, content, "KEEPTTL"]],
  };
}

/** Return how the content of an item is changed; null where it has none of its own. */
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

/** Return what removes an item, if it still is what the visitor saw. */
export function removalOf(kind: Kind, key: Uint8Array, item: Item): Change {
  const { name } = item;
  const seen = item.values[0] ?? null;
  switch (kind) {
    case "hash":
      return { key, read: ["HGET", key, name], seen, writes: [["HDEL", key, name]] };
    case "zset":
      return { key, read: ["ZSCORE", key, name], seen, writes: [["ZREM", key, name]] };
    case "list": {
      // An element has no name of its own, so it gets one that no other has.
      const mark = utf8(`to be removed ${crypto.getRandomValues(new Uint32Array(4)).join(" ")}`);
      const writes: Word[][] = [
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

/** Return what adds an item; never overwrites one that is there. */
export function additionOf(kind: Kind, key: Uint8Array, name: string, content: string): Word[] {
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
