// Names of keys as a tree: `user:7:name` is `name` in the group `7` in the group `user`. Pure.

import type { Binary } from "./text";

const SEPARATOR = ":";

export interface Group {
  /** With the separator at its end; empty for the root. */
  path: Binary;
  groups: Map<string, Group>;
  keys: Binary[];
  /** Keys in it and in all groups below. */
  count: number;
}

export interface Row {
  kind: "group" | "key" | "more";
  /** The key, or the path of the group. */
  path: Binary;
  /** The name relative to the parent row. */
  name: Binary;
  level: number;
  count: number;
  isOpen: boolean;
}

export function newGroup(path: Binary = ""): Group {
  return { path, groups: new Map(), keys: [], count: 0 };
}

/** Add a key that is not there yet. */
export function add(root: Group, key: Binary): void {
  let group = root;
  group.count += 1;
  for (let from = 0; ;) {
    const place = key.indexOf(SEPARATOR, from);
    if (place < 0) break;
    const part = key.slice(from, place);
    let next = group.groups.get(part);
    if (next === undefined) {
      next = newGroup(key.slice(0, place + 1));
      group.groups.set(part, next);
    }
    next.count += 1;
    group = next;
    from = place + 1;
  }
  group.keys.push(key);
}

/** Return the groups that a key is in, the outermost first. */
export function groupsAround(key: Binary): Binary[] {
  const paths: Binary[] = [];
  for (let at = key.indexOf(SEPARATOR); at >= 0; at = key.indexOf(SEPARATOR, at + 1)) {
    paths.push(key.slice(0, at + 1));
  }
  return paths;
}

/** Return the visible rows in order. `most` is the default row limit per group. */
export function rowsOf(
  root: Group,
  open: ReadonlySet<Binary>,
  most: number,
  wanted: ReadonlyMap<Binary, number> = new Map(),
): Row[] {
  const rows: Row[] = [];
  const walk = (group: Group, level: number) => {
    const children: (Group | Binary)[] = [...group.groups.values(), ...group.keys];
    const named = children.map((child) => {
      const name = nameIn(group, child);
      return { child, name, number: /^\d{1,15}:?$/.test(name) ? Number.parseInt(name, 10) : Infinity };
    });
    named.sort(inOrder);
    const limit = wanted.get(group.path) ?? most;
    for (const { child, name } of named.slice(0, limit)) {
      // Show a group with a single key as that key.
      const single = typeof child === "string" ? child : onlyKeyOf(child);
      if (single !== null) {
        const rest = single.slice(group.path.length);
        rows.push({ kind: "key", path: single, name: rest, level, count: 1, isOpen: false });
        continue;
      }
      const inner = child as Group;
      const isOpen = open.has(inner.path);
      rows.push({ kind: "group", path: inner.path, name, level, count: inner.count, isOpen });
      if (isOpen) walk(inner, level + 1);
    }
    const rest = named.length - limit;
    if (rest > 0) {
      rows.push({ kind: "more", path: group.path, name: "", level, count: rest, isOpen: false });
    }
  };
  walk(root, 1);
  return rows;
}

/** Sort numbers first, numerically: 9 comes before 10. */
function inOrder(one: { name: Binary; number: number }, other: typeof one): number {
  if (one.number !== other.number) return one.number - other.number;
  return one.name < other.name ? -1 : Number(one.name > other.name);
}

function nameIn(group: Group, child: Group | Binary): Binary {
  return (typeof child === "string" ? child : child.path).slice(group.path.length);
}

function onlyKeyOf(group: Group): Binary | null {
  if (group.count !== 1) return null;
  let inner = group;
  for (;;) {
    if (inner.keys[0] !== undefined) return inner.keys[0];
    const [next] = inner.groups.values();
    if (next === undefined) return null;
    inner = next;
  }
}
