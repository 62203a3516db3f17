import { describe, expect, it } from "vitest";

import { add, groupsAround, newGroup, rowsOf } from "./tree";

function treeOf(...keys: string[]) {
  const root = newGroup();
  for (const key of keys) add(root, key);
  return root;
}

const shown = (rows: ReturnType<typeof rowsOf>) =>
  rows.map((row) => `${"  ".repeat(row.level - 1)}${row.name || row.kind} ${row.count}`);

describe("the tree of keys", () => {
  const root = treeOf("user:1:name", "user:1:mail", "user:2", "user", "a:b:c", "::", "");

  it("has groups for what names share, and none for a single key", () => {
    expect(shown(rowsOf(root, new Set(), 10))).toEqual([
      "key 1",
      ":: 1",
      "a:b:c 1",
      "user 1",
      "user: 3",
    ]);
    expect(shown(rowsOf(root, new Set(["user:", "user:1:"]), 10)).slice(4)).toEqual([
      "user: 3",
      "  1: 2",
      "    mail 1",
      "    name 1",
      "  2 1",
    ]);
  });

  it("knows where a key is", () => {
    expect(groupsAround("user:1:name")).toEqual(["user:", "user:1:"]);
    expect(groupsAround("user")).toEqual([]);
    expect(groupsAround("::")).toEqual([":", "::"]);
  });

  it("counts as people do", () => {
    const names = ["b", "10", "9:1", "9:2", "a", "2026-01", "1"];
    const rows = rowsOf(treeOf(...names), new Set(), 10);
    expect(rows.map((row) => row.name)).toEqual(["1", "9:", "10", "2026-01", "a", "b"]);
  });

  it("gives whole names, and where a group goes on", () => {
    const rows = rowsOf(root, new Set(["user:"]), 1, new Map([["", 10]]));
    expect(rows.map((row) => [row.kind, row.path])).toEqual([
      ["key", ""],
      ["key", "::"],
      ["key", "a:b:c"],
      ["key", "user"],
      ["group", "user:"],
      ["group", "user:1:"],
      ["more", "user:"],
    ]);
  });
});
