// The Now view: throughput and latency charts on a shared time axis.

import { useState } from "react";

import type { Cluster } from "../cluster";
import { clock, count } from "../format";
import { type History, type Point, type Times, SPAN_MS } from "../chartData";
import { Chart, type Mark } from "./Chart";

const TIMED: [string, string, (point: Point) => Times][] = [
  ["Write latency", "from proposal to reply", (point) => point],
  ["Read latency", "linearizable, at the leader", (point) => point.reads],
  ["Sync latency", "on the disks of all nodes", (point) => point.syncs],
];

export function NowView({ cluster, history }: { cluster: Cluster; history: History }) {
  const [pointed, point] = useState<number | null>(null);
  const { points } = history;
  const shared = {
    times: points.map((one) => one.at_ms),
    gaps: gapsIn(points),
    now_ms: cluster.at_ms,
    span_ms: spanOf(points, cluster.at_ms),
    pointed,
    point,
  };
  const values = (read: (point: Point) => number | null) => points.map(read);
  return (
    <section className="card" aria-labelledby="now">
      <h2 id="now">The last {shared.span_ms > 60_000 ? `${shared.span_ms / 60_000} minutes` : "minute"}</h2>
      <p className="legend">
        {pointed === null
          ? "Showing current values; hover over a chart for earlier ones."
          : `Showing values at ${clock(pointed, cluster.at_ms)}.`}{" "}
        The charts begin when the page is opened.
        <span className="swatch" /> No leader
      </p>
      <Chart
        {...shared}
        title="Operations"
        meaning="commands per second, on all nodes"
        lines={[{ name: "per second", values: values((one) => one.operations) }]}
        least={10}
        format={count}
      />
      {TIMED.map(([title, meaning, of]) => (
        <Chart
          {...shared}
          key={title}
          title={title}
          meaning={meaning}
          lines={[
            { name: "p50", values: values((one) => of(one).p50_ms) },
            { name: "p99", values: values((one) => of(one).p99_ms), isSecond: true },
          ]}
          least={10}
          format={milliseconds}
        />
      ))}
      <Chart
        {...shared}
        title="Waiting"
        meaning="maximum per second"
        lines={[
          { name: "uncommitted entries", values: values((one) => one.uncommitted) },
          { name: "clients waiting for a leader", values: values((one) => one.held), isSecond: true },
        ]}
        least={10}
        format={count}
      />
      <p className="axis" aria-hidden="true">
        <span>{clock(cluster.at_ms - shared.span_ms, cluster.at_ms)}</span>
        <span>{clock(cluster.at_ms, cluster.at_ms)}</span>
      </p>
    </section>
  );
}

/** Return the time span to show. It grows in steps, so the charts do not rescale constantly. */
function spanOf(points: Point[], now_ms: number): number {
  const first = points[0]?.at_ms ?? now_ms;
  return [60_000, 120_000].find((span) => now_ms - first <= span) ?? SPAN_MS;
}

function milliseconds(value: number): string {
  return value >= 1000 ? `${value / 1000} s` : `${value} ms`;
}

/** Return the intervals without a leader. */
function gapsIn(points: Point[]): Mark[] {
  const gaps: Mark[] = [];
  for (const [place, one] of points.entries()) {
    if (one.leader) continue;
    const from_ms = points[place - 1]?.at_ms ?? one.at_ms - 1000;
    const last = gaps[gaps.length - 1];
    if (last !== undefined && last.to_ms === from_ms) last.to_ms = one.at_ms;
    else gaps.push({ from_ms, to_ms: one.at_ms });
  }
  return gaps;
}
