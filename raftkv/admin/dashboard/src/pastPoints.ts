// Chart points for the time before the page was opened, from the samples that the nodes keep. Pure.

import { type History, type Point, POINT_MS, SPAN_MS, TIMED, boundsOf, overlaps, timesOf } from "./chartData";
import { type Cluster, type Series, isAwaited, isAlive } from "./cluster";

// The samples of the newest moments have not arrived from all nodes yet.
const UNSETTLED_MS = 1200;
// A longer sample is from a node that stalled, and did not watch the leader meanwhile.
const STALL_MS = 2000;
// A node that has run for this long has sent samples, unless its link is too busy.
const SAMPLED_MS = 5000;

/** The sum of all samples that overlap one second. */
interface Second {
  commands: number;
  uncommitted: number;
  held: number;
  counts: Record<(typeof TIMED)[number], number[]>;
  /** For how long each node knew a leader. */
  led_ms: Map<string, number>;
  /** Whether a node was without one. */
  isMissed: boolean;
}

/** Return the history with the points of `series` added. */
export function withPast(history: History, cluster: Cluster, series: Series[]): History {
  const sampled = new Set(series.map((one) => one.process[0]));
  const lacking = cluster.nodes
    .filter((node) => isAwaited(node) || (isAlive(node) && cluster.at_ms - node.started_ms > SAMPLED_MS))
    .map((node) => node.id)
    .filter((id) => !sampled.has(id));
  const past = pointsOf(series, cluster.at_ms, boundsOf(cluster));
  // Samples cover nodes that this page could not reach; reports cover nodes whose samples are missing.
  const [first, second] = lacking.length === 0 ? [past, history.points] : [history.points, past];
  const added = second.filter((one) => !first.some((other) => overlaps(one, other)));
  const points = [...first, ...added].sort((a, b) => a.to_ms - b.to_ms);
  if (lacking.length === 0) return { ...history, points, lacking };
  return { ...history, points, lacking, lackingUntil_ms: added.at(-1)?.to_ms ?? history.lackingUntil_ms };
}

/** Return one point for each second that has samples, oldest first. */
export function pointsOf(series: Series[], now_ms: number, bounds: number[]): Point[] {
  const seconds = new Map<number, Second>();
  for (const { process, age_ms, samples } of series) {
    for (const [from, to, hadLeader, commands, uncommitted, held, ...histograms] of samples) {
      const [from_ms, to_ms] = [now_ms - age_ms + from, now_ms - age_ms + to];
      const isStall = to_ms - from_ms > STALL_MS;
      const first = Math.floor(Math.max(from_ms, now_ms - SPAN_MS) / POINT_MS) * POINT_MS;
      for (let begin = first; begin < to_ms && begin + POINT_MS <= now_ms - UNSETTLED_MS; begin += POINT_MS) {
        const end = begin + POINT_MS;
        const overlap_ms = Math.min(to_ms, end) - Math.max(from_ms, begin);
        if (overlap_ms <= 0) continue;
        const second = seconds.get(end) ?? newSecond();
        seconds.set(end, second);
        const share = overlap_ms / (to_ms - from_ms);
        const isLast = end >= to_ms;
        second.commands += share * commands;
        if (isLast) {
          second.uncommitted = Math.max(second.uncommitted, uncommitted);
          second.held += held;
        }
        if (isLast || !isStall) {
          for (const [place, kind] of TIMED.entries()) {
            addTo(second.counts[kind], histograms[place] ?? [], isStall ? 1 : share, bounds.length);
          }
        }
        if (!hadLeader) second.isMissed ||= isLast || !isStall;
        else if (!isStall) second.led_ms.set(process[0], (second.led_ms.get(process[0]) ?? 0) + overlap_ms);
      }
    }
  }
  return [...seconds]
    .sort(([a], [b]) => a - b)
    .map(([to_ms, { commands, uncommitted, held, counts, led_ms, isMissed }]) => ({
      from_ms: to_ms - POINT_MS,
      to_ms,
      operations: commands,
      ...timesOf(bounds, counts.writes),
      reads: timesOf(bounds, counts.reads),
      syncs: timesOf(bounds, counts.syncs),
      uncommitted,
      held,
      // A node that is cut off or starting knows no leader, although the cluster has one.
      isLeaderless: isMissed && ![...led_ms.values()].some((ms) => ms >= POINT_MS),
    }));
}

function newSecond(): Second {
  const counts = { writes: [], reads: [], syncs: [] };
  return { commands: 0, uncommitted: 0, held: 0, counts, led_ms: new Map(), isMissed: false };
}

/** Add a share of a sample's histogram to `counts`, whose last bucket is `last`. */
function addTo(counts: number[], pairs: number[], share: number, last: number): void {
  for (let place = 0; place + 1 < pairs.length; place += 2) {
    const bucket = Math.min(pairs[place] ?? 0, last);
    while (counts.length <= bucket) counts.push(0);
    counts[bucket] = (counts[bucket] ?? 0) + share * (pairs[place + 1] ?? 0);
  }
}
