import { describe, expect, it } from "vitest";

import { NO_HISTORY } from "./chartData";
import type { Sample, Series } from "./cluster";
import { pointsOf, withPast } from "./pastPoints";
import { cluster } from "./samples";

const NOW = 60_000;
const BOUNDS = [1, 10, 100];

/** A process that began at `start_ms`: a second with a leader is `L`, and one without is `-`. */
function series(id: string, start_ms: number, seconds: string, commands = 0, writes: number[] = []): Series {
  const samples = [...seconds].map(
    (mark, place): Sample => [1000 * place, 1000 * (place + 1), mark === "L", commands, 0, 0, writes, [], []],
  );
  return { process: [id, start_ms], age_ms: NOW - start_ms, samples };
}

function leaders(...all: Series[]): string {
  return pointsOf(all, NOW, BOUNDS)
    .map((point) => (point.isLeaderless ? "-" : "L"))
    .join("");
}

describe("points from samples", () => {
  it("add up the nodes, whose seconds begin at different times", () => {
    const all = [series("n1", 10_000, "LL", 100, [0, 98, 2, 2]), series("n2", 10_500, "L", 40)];
    expect(pointsOf(all, NOW, BOUNDS)).toMatchObject([
      { to_ms: 11_000, operations: 120, p50_ms: 1, p99_ms: 100, reads: { p50_ms: null } },
      { to_ms: 12_000, operations: 120 },
    ]);
  });

  it("show an election after the leader died, and an outage", () => {
    expect(leaders(series("n1", 10_000, "LL"), series("n2", 10_000, "LL-L--"))).toBe("LL-L--");
  });

  it("do not take one node that is cut off for an outage", () => {
    expect(leaders(series("n1", 10_000, "LLLL"), series("n2", 10_300, "L--"))).toBe("LLLL");
  });

  it("do not believe a frozen leader that it led", () => {
    const frozen = series("n1", 10_000, "");
    frozen.samples = [[0, 4000, true, 0, 0, 0, [], [], []]];
    expect(leaders(frozen, series("n2", 10_000, "L--L"))).toBe("L--L");
    expect(leaders(frozen)).toBe("LLLL");
    frozen.samples = [[0, 4000, false, 0, 0, 0, [], [], []]];
    expect(leaders(frozen)).toBe("LLL-");
  });

  it("leave out the time in which no node ran, and the second that is still arriving", () => {
    const all = [series("n1", 50_000, "L"), series("n1", 57_000, "LLL")];
    expect(pointsOf(all, NOW, BOUNDS).map((point) => point.to_ms)).toEqual([51_000, 58_000]);
  });
});

describe("the history with the past", () => {
  const seen = { ...NO_HISTORY, points: pointsOf([series("n1", 11_000, "LLL", 7)], NOW, BOUNDS) };
  const operations = (ids: string[]) => {
    const history = withPast(seen, cluster(), ids.map((id) => series(id, 10_000, "LL", 1)));
    return [history.points.map((point) => point.operations), history.lacking];
  };

  it("prefers the samples if all nodes have sent them", () => {
    expect(operations(["n1", "n2", "n3"])).toEqual([[3, 3, 7, 7], []]);
  });

  it("keeps what the page saw, and names the nodes whose samples are missing", () => {
    expect(operations(["n1", "n2"])).toEqual([[2, 7, 7, 7], ["n3"]]);
  });
});
