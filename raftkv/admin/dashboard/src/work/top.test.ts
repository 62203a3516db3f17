import { describe, expect, it } from "vitest";

import type { Reply } from "./resp";
import { utf8 } from "./text";
import { ratesOf, topOf } from "./top";

function reply(value: unknown): Reply {
  if (value === null) return { kind: "null" };
  if (typeof value === "number") return { kind: "integer", value: BigInt(value) };
  if (typeof value === "string") return { kind: "bytes", bytes: utf8(value) };
  if (Array.isArray(value)) return { kind: "array", items: value.map(reply) };
  return { kind: "map", items: Object.entries(value as object).flat().map(reply) };
}

const source = (name: string, commands: number) => ({ host: "10.0.0.7", name, user: "app", connections: 2, commands });
const key = (name: string | null, reads: number, db = 0) => ({ db, key: name, key_bytes: name?.length ?? 0, reads });

describe("the busiest clients and keys", () => {
  it("keep the clients of each gateway apart", () => {
    const sources = [{ ...source("web", 2), gateway: "a:1" }, source("web", 1)];
    const top = topOf(new Map([["n1", reply({ span_ms: 1000, sources })]]));
    expect(top.sources.map((one) => one.gateway)).toEqual(["a:1", ""]);
  });

  it("are added up over nodes that measured for different times", () => {
    const n1 = { span_ms: 1000, commands: 30, sources: [source("web", 20), source("cron", 10)], keys: [key("a", 5)] };
    const n2 = { span_ms: 2000, commands: 60, sources: [source("cron", 60)], keys: [key("a", 8), key("a", 40, 3)] };
    const top = topOf(new Map([["n1", reply(n1)], ["n2", reply(n2)]]));
    expect(top.commands).toBe(60);
    expect(top.sources).toMatchObject([
      { name: "cron", commands: 40, connections: 4, nodes: ["n1", "n2"] },
      { name: "web", commands: 20 },
    ]);
    expect(top.keys).toMatchObject([{ database: 3, reads: 20 }, { database: 0, reads: 9, isCut: false }]);
  });

  it("keep hidden keys apart", () => {
    const top = topOf(new Map([["n1", reply({ span_ms: 1000, keys: [key(null, 2), key(null, 1)] })]]));
    expect(top.keys).toMatchObject([{ key: null, reads: 2 }, { key: null, reads: 1 }]);
  });

  it("name a node that failed, and wait for one that is measuring", () => {
    const failed: Reply = { kind: "error", text: "NOTAPPLIED n2 is not connected to n1" };
    const top = topOf(new Map([["n1", reply({ span_ms: 0 })], ["n2", failed]]));
    expect(top).toMatchObject({ isMeasured: false, missing: [["n2", "n2 is not connected to n1"]] });
    expect(ratesOf(reply({ span_ms: 0 }))).toBeNull();
  });
});
