import { describe, expect, it } from "vitest";

import { type Channel, Failure } from "./channel";
import { contentOf, draftOf } from "./draft";
import { type Conflict, type Step, look, write } from "./edit";
import type { Found } from "./read";
import type { Argument, Reply } from "./resp";
import { utf8 } from "./text";
import { proposal, ttlOf } from "./TtlEditor";
import { addition, deletion, edit, removal, whyNotRestored } from "./writes";

const KEY = utf8("h");
const FIELD = { name: utf8("f"), values: [utf8("old")] };
const FOUND: Found = {
  value: { kind: "hash", length: 1, text: utf8(""), items: [FIELD] },
  size: 100,
  endsAt_ms: null,
  revision: 1,
  historyBytes: 64_000_000,
};
const integer = (value: number): Reply => ({ kind: "integer", value: BigInt(value) });
const array = (...items: Reply[]): Reply => ({ kind: "array", items });

/** A hash whose other fields change as often as the test says, whenever somebody reads. */
class Busy {
  revision = 1;
  field = "old";
  writes = 0;
  results = [integer(1)];

  constructor(
    private others = 0,
    private readonly steal: string | null = null,
  ) {}

  ask = (...args: Argument[]) => this.request(args);

  async request(args: Argument[]): Promise<Reply> {
    if (args[1] === "REVISIONS") return array(integer(this.revision));
    if (args[0] === "TYPE") return { kind: "status", text: "hash" };
    if (args[0] === "HPTTL") return array(integer(-1));
    if (args[0] === "HGET") {
      const bytes = utf8(this.field);
      if (this.others > 0) {
        this.others -= 1;
        this.revision += 1;
        if (this.others === 0 && this.steal !== null) this.field = this.steal;
      }
      return { kind: "bytes", bytes };
    }
    const held = args[8] === "CREATE" || args[10] === this.revision;
    if (held) this.writes += 1;
    return array(integer(held ? 1 : 0), array(...this.results));
  }

  run(step: Step = edit(KEY, FOUND, FIELD).step, content = utf8("new")) {
    return write(this as unknown as Channel, KEY, step, { name: utf8("g"), content, ttl_ms: {} });
  }
}

describe("a write", () => {
  it("is executed once, also while the rest of the key changes", async () => {
    const busy = new Busy(5);
    expect(await busy.run()).toBeNull();
    expect(busy.writes).toBe(1);
  });

  it("writes nothing over what somebody else has written, even at the last moment", async () => {
    const busy = new Busy(3, "theirs");
    expect(await busy.run()).toMatchObject({ theirs: utf8("theirs") });
    expect(busy.writes).toBe(0);
  });

  it("gives up at a key that never rests", async () => {
    const busy = new Busy(1000);
    await expect(busy.run()).rejects.toThrow("changes too fast");
    expect(busy.writes).toBe(0);
  });

  it("is no success if it changed nothing, or failed in part", async () => {
    const busy = new Busy();
    busy.results = [integer(0)];
    await expect(busy.run(addition(KEY, FOUND).step)).rejects.toThrow("already exists");
    busy.results = [integer(1), { kind: "error", text: "ERR no" }];
    await expect(busy.run()).rejects.toMatchObject({ fate: "unknown" });
  });

  it("is refused if a read gets no reply, or if it is too large to send", async () => {
    const busy = new Busy();
    await expect(busy.run(undefined, new Uint8Array(41_000_000))).rejects.toThrow("too large");
    busy.request = () => Promise.reject(new Failure("unknown", "The node did not reply"));
    await expect(busy.run()).rejects.toMatchObject({ fate: "refused" });
    expect(busy.writes).toBe(0);
  });
});

it.each([
  ["list", 900_000, "You can restore"],
  ["list", 1_000_000, "too large"],
  ["hash", 500_000, "too large"],
  ["stream", 140_000, "too large"],
] as const)("says before the deletion of a %s of %i items: %s", (kind, length, text) => {
  expect(deletion(KEY, { ...FOUND, value: { ...FOUND.value, kind, length } }).meaning).toContain(text);
});

it.each(["", "a\nb\n", "a\r\n\r\nb", "\ufeffa\r\n", "\ufeff\ufeff"])("keeps the bytes of the draft %j", (text) => {
  const draft = draftOf(utf8(text));
  expect(draft).not.toContain("\r");
  expect(contentOf(draft, utf8(text))).toEqual(utf8(text));
});

it.each([undefined, Date.now() - 1])("proposes no TTL in place of the deadline %s", (endsAt_ms) => {
  const question = { of: "key", endsAt_ms } as const;
  expect(() => ttlOf(question, proposal(question))).toThrow("choose when the key expires");
});

/** Return what a step decides while the key has a revision, and is missing or a list. */
async function decision(step: Step, revision: number, list?: string[]) {
  const request = async ([command, second, ...rest]: Argument[]): Promise<Reply> => {
    if (second === "REVISIONS") return array(integer(revision));
    if (command === "TYPE") return { kind: "status", text: list ? "list" : "none" };
    if (!list) return { kind: "null" };
    if (command === "LLEN") return integer(list.length);
    const places = list.flatMap((one, place) => (one === "seen" ? [integer(place)] : []));
    return array(...(rest.includes("RANK") ? places.slice(-1) : places.slice(0, 2)));
  };
  const channel = { request, ask: (...args: Argument[]) => request(args) };
  return (await look(channel as unknown as Channel, KEY, step))[1] as Conflict;
}

it.each([
  ["seen", 1, undefined],
  ["other", 1, "Remove that element"],
  ["other", 2, undefined],
])("follows an element of a partly loaded list that ends in %s, first searched at revision %i: %s", async (last, revision, offer) => {
  const item = { name: utf8("0"), values: [utf8("seen")] };
  const { step } = removal(KEY, { ...FOUND, value: { ...FOUND.value, kind: "list", length: 3, items: [item] } }, item);
  await decision(step, revision, ["seen", "middle", last]);
  expect((await decision(step, 3, ["middle", "seen"])).instead?.action).toBe(offer);
});

it.each([
  ["an edit", edit(KEY, FOUND, FIELD), ["key", "field"]],
  ["an addition", addition(KEY, FOUND), ["key"]],
])("proposes no TTL if %s brings back what may have got one meanwhile", async (_, { step }, holders) => {
  const questions = (await decision(step, 0)).instead?.questions ?? [];
  expect(questions.map((one) => [one.of, proposal(one).mode])).toEqual(holders.map((of) => [of, ""]));
});

it("restores no other type over a stream", () => {
  const past = { revision: 1, version: 1, kind: "string", value: { kind: "bytes", bytes: utf8("old") }, endsAt_ms: null } as const;
  expect(whyNotRestored(past, "stream")).toContain("consumer groups");
  expect(whyNotRestored(past, "list")).toBe("");
});
