import { describe, expect, it } from "vitest";

import { cluster } from "./samples";
import { tailsOf } from "./logTails";

const tail: [number, number, number][] = [
  [3, 0, 50],
  [4, 1, 0],
  [4, 0, 60],
  [4, 0, 70],
];

describe("the tails of the logs", () => {
  it("lie side by side by index, each entry as far as it has come", () => {
    const leader = { tail_index: 97, tail, last_index: 100, durable_index: 99 };
    const { indexes, tails } = tailsOf(
      cluster({
        n1: { ...leader, commit_index: 98, applied_index: 97 },
        n2: { ...leader, tail: tail.slice(0, 2), last_index: 98, applied_index: 98 },
        n3: { tail_index: 2, tail: [], last_index: 1 },
      }),
      4,
    );
    expect(indexes).toEqual([97, 98, 99, 100]);
    expect(tails[0]?.entries.map((entry) => entry?.stage)).toEqual([
      "applied",
      "committed",
      "durable",
      "received",
    ]);
    expect(tails[1]?.entries.map((entry) => entry?.index)).toEqual([97, 98, undefined, undefined]);
    expect(tails[0]?.entries[1]?.content).toContain("new leader");
    expect(tails.map((one) => one.missing)).toEqual([0, 0, 95]);
  });

  it("show where two nodes hold different entries", () => {
    const { tails } = tailsOf(
      cluster({
        n1: { tail_index: 100, tail: [[5, 0, 9]] },
        n2: { tail_index: 100, tail: [[4, 0, 9]] },
      }),
      1,
    );
    expect(tails[0]?.entries[0]?.isDisputed).toBe(true);
  });

  it("are short in a new cluster", () => {
    const fresh = { last_index: 0, tail_index: 1, tail: [] };
    expect(tailsOf(cluster({ n1: fresh, n2: fresh, n3: fresh }), 9).indexes).toEqual([]);
  });
});
