// The Now view: throughput and latency charts on a shared time axis.

import { useState } from "react";

import type { Cluster } from "../cluster";
import { clock, count, exactDuration, list, plural } from "../format";
import { type History, type Point, type Times, POINT_MS, SPAN_MS } from "../chartData";
import { type Outage, outagesOf } from "../outages";
import { Chart } from "./Chart";

const SPANS_MS = [60_000, 120_000, 300_000, SPAN_MS];
const OUTAGES_SHOWN = 10;
const BRIEF_MS = 3500;

const TIMED: [string, string, (point: Point) => Times][] = [
  ["Write latency", "from proposal to reply", (point) => point],
  ["Read latency", "linearizable, at the leader", (point) => point.reads],
  ["Sync latency", "on the disks of all nodes", (point) => point.syncs],
];

export function NowView({ cluster, history }: { cluster: Cluster; history: History }) {
  const [pointed, point] = useState<number | null>(null);
  const [chosenSpan, chooseSpan] = useState<number | null>(null);
  const span_ms = chosenSpan ?? spanOf(history.points, cluster.at_ms);
  const from_ms = cluster.at_ms - span_ms;
  const points = history.points.filter((one) => one.to_ms > from_ms - POINT_MS);
  const gaps = outagesOf(cluster, history.points).filter((one) => one.to_ms > from_ms);
  const shared = {
    times: points.map((one) => one.to_ms),
    gaps,
    ticks: ticksIn(cluster.at_ms, span_ms),
    now_ms: cluster.at_ms,
    span_ms,
    pointed,
    point,
  };
  const values = (read: (point: Point) => number | null) => points.map(read);
  return (
    <section className="card" aria-labelledby="now">
      <header className="heading">
        <h2 id="now">The last {span_ms > 60_000 ? `${span_ms / 60_000} minutes` : "minute"}</h2>
        <div className="choices" role="group" aria-label="Time span">
          {SPANS_MS.map((one) => (
            <button key={one} type="button" aria-pressed={one === span_ms} onClick={() => chooseSpan(one)}>
              {one / 60_000} min
            </button>
          ))}
        </div>
      </header>
      <p className="legend">
        {pointed === null
          ? "Showing current values; point at a chart for earlier ones."
          : `Showing values at ${clock(pointed, cluster.at_ms)}.`}{" "}
        {history.lacking.length > 0 &&
          history.lackingUntil_ms > from_ms &&
          `Until ${clock(history.lackingUntil_ms, cluster.at_ms)}, the figures of ${list(history.lacking)} are missing.`}
      </p>
      <Outages gaps={gaps} now_ms={cluster.at_ms} />
      <Chart
        {...shared}
        title="Commands"
        meaning="on all nodes"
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
        meaning="for a majority, or for a leader"
        lines={[
          { name: "uncommitted entries", values: values((one) => one.uncommitted) },
          { name: "clients waiting for a leader", values: values((one) => one.held), isSecond: true },
        ]}
        least={10}
        format={count}
      />
    </section>
  );
}

/** The legend of the shaded periods, with the latest ones in words. */
function Outages({ gaps, now_ms }: { gaps: Outage[]; now_ms: number }) {
  if (gaps.length === 0) return null;
  const shown = gaps.slice(-OUTAGES_SHOWN).map((gap) => describe(gap, clock(gap.from_ms, now_ms)));
  const earlier = gaps.length - shown.length;
  return (
    <p className="legend">
      <span className="swatch" /> No leader {list(earlier > 0 ? [`${plural(earlier, "time")} earlier`, ...shown] : shown)}
    </p>
  );
}

function describe({ from_ms, to_ms, length, isOngoing }: Outage, begin: string): string {
  const length_ms = to_ms - from_ms;
  const seconds = `${count(length_ms / 1000)} s`;
  if (isOngoing) return `since ${begin}${length === "least" ? " or earlier" : ""}`;
  if (length === "exact") return `for ${exactDuration(length_ms)} from ${begin}`;
  if (length === "least") return `for about ${seconds} or longer around ${begin}`;
  // The points are too coarse to time an election.
  return length_ms < BRIEF_MS ? `briefly at ${begin}` : `for about ${seconds} from ${begin}`;
}

/** Return the shortest time span that shows all points. */
function spanOf(points: Point[], now_ms: number): number {
  const first = points[0]?.to_ms ?? now_ms;
  return SPANS_MS.find((span) => now_ms - first <= span) ?? SPAN_MS;
}

/** Return round times for the axis: four or five in the span. */
function ticksIn(now_ms: number, span_ms: number): number[] {
  const step = span_ms <= 120_000 ? span_ms / 4 : span_ms / 5;
  const ticks: number[] = [];
  for (let at_ms = now_ms - (now_ms % step); at_ms > now_ms - span_ms; at_ms -= step) ticks.push(at_ms);
  return ticks;
}

function milliseconds(value: number): string {
  return value >= 1000 ? `${value / 1000} s` : `${value} ms`;
}
