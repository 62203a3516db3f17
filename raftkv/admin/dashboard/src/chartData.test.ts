import { describe, expect, it } from "vitest";

import { type Node, take } from "./cluster";
import { NO_HISTORY, SPAN_MS, record, quantile } from "./chartData";
import { cluster, message } from "./samples";

const at = (at_ms: number, nodes: Record<string, Partial<Node>> = {}) => ({
  ...take(cluster(), message({ kind: "change", nodes })),
  at_ms,
});

describe("the history", () => {
  it("has a point a second, from counters that grow", () => {
    let history = record(NO_HISTORY, at(1000));
    history = record(history, at(1500, { n1: { numbers: { commands: 100 } } }));
    expect(history.points).toEqual([]);
    const counts = { write_counts: [8, 1, 1, 0], sync_counts: [0, 0, 3, 0] };
    const later = { n1: { numbers: { commands: 300 }, ...counts } };
    history = record(history, at(3000, later));
    expect(history.points).toEqual([
      {
        from_ms: 1000,
        to_ms: 3000,
        operations: 150,
        p50_ms: 1,
        p99_ms: 100,
        reads: { p50_ms: null, p99_ms: null },
        syncs: { p50_ms: 100, p99_ms: 100 },
        uncommitted: 0,
        held: 0,
        isLeaderless: false,
      },
    ]);
  });

  it("does not take a restarted node for a leap", () => {
    const history = record(NO_HISTORY, at(1000, { n2: { numbers: { commands: 5 } } }));
    const restarted = { n2: { started_ms: 9, numbers: { commands: 1e6 } } };
    expect(record(history, at(2000, restarted)).points[0]?.operations).toBe(0);
  });

  it("shows a second in which nobody led, however short that was", () => {
    let history = record(NO_HISTORY, at(1000));
    history = record(history, at(1250, { n1: { leader: "" }, n2: { leader: "" }, n3: { leader: "" } }));
    history = record(history, at(2000));
    history = record(history, at(3000));
    expect(history.points.map((one) => one.isLeaderless)).toEqual([true, false]);
  });

  it("shows an election that was over between two updates", () => {
    const updates = [at(1000), at(2000), at(3000, { n1: { term: 5 } }), at(4000, { n1: { term: 5 } })];
    expect(updates.reduce(record, NO_HISTORY).points.map((one) => one.isLeaderless)).toEqual([false, true, false]);
  });

  it("does not take an unreachable leader that others follow for an outage", () => {
    const cut: Record<string, Partial<Node>> = { n1: { reach: "down" }, n2: { leader: "" } };
    expect([at(1000), at(2000, cut)].reduce(record, NO_HISTORY).points[0]?.isLeaderless).toBe(false);
  });

  it("forgets what is too old", () => {
    let history = NO_HISTORY;
    for (let second = 1; second < 1000; second += 1) history = record(history, at(second * 1000));
    expect(history.points).toHaveLength(SPAN_MS / 1000);
  });

  it("finds shares", () => {
    expect(quantile([1, 2], [5, 5, 0], 0.5)).toBe(1);
    expect(quantile([1, 2], [0, 0, 3], 0.5)).toBe(2);
    expect(quantile([1, 2], [0, 0, 0], 0.5)).toBeNull();
  });
});
