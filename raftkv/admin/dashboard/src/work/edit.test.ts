import { describe, expect, it } from "vitest";

import type { Channel } from "./channel";
import { change } from "./edit";
import type { Reply, Argument } from "./resp";
import { utf8 } from "./text";

/** A hash whose other fields change as often as the test says, whenever somebody reads. */
class Busy {
  revision = 1;
  field: string | null = "old";
  writes = 0;

  constructor(
    private others: number,
    private readonly steal: string | null = null,
  ) {}

  async ask(...args: Argument[]): Promise<Reply> {
    if (args[1] === "REVISIONS") {
      return { kind: "array", items: [{ kind: "integer", value: BigInt(this.revision) }] };
    }
    if (args[0] === "HGET") {
      const bytes = this.field === null ? null : utf8(this.field);
      if (this.others > 0) {
        this.others -= 1;
        this.revision += 1;
        if (this.others === 0 && this.steal !== null) this.field = this.steal;
      }
      return bytes === null ? { kind: "null" } : { kind: "bytes", bytes };
    }
    const held = args[6] === this.revision;
    if (held) this.writes += 1;
    return {
      kind: "array",
      items: [
        { kind: "integer", value: held ? 1n : 0n },
        { kind: "array", items: [] },
      ],
    };
  }
}

function edit(busy: Busy) {
  const key = utf8("h");
  return change(busy as unknown as Channel, {
    key,
    read: ["HGET", key, "f"],
    seen: utf8("old"),
    writes: [["HSET", key, "f", "new"]],
  });
}

describe("an edit", () => {
  it("is written once, also while the rest of the key changes", async () => {
    const busy = new Busy(5);
    expect(await edit(busy)).toEqual({ kind: "done" });
    expect(busy.writes).toBe(1);
  });

  it("writes nothing over what somebody else has written, even at the last moment", async () => {
    const busy = new Busy(3, "theirs");
    expect(await edit(busy)).toEqual({ kind: "conflict", theirs: utf8("theirs") });
    expect(busy.writes).toBe(0);
  });

  it("gives up at a key that never rests", async () => {
    const busy = new Busy(1000);
    await expect(edit(busy)).rejects.toThrow("changes too fast");
    expect(busy.writes).toBe(0);
  });
});
