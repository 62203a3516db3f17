// Chart data: one point per second, computed from the counters in the nodes' reports. Pure.
// pastPoints.ts adds the time before the page was opened.

import { type Cluster, type Node, isAlive, leaderOf } from "./cluster";

export const TIMED = ["writes", "reads", "syncs"] as const;
export const POINT_MS = 1000;
export const SPAN_MS = 600_000;
// Points that are further apart are not connected.
export const JOINED_MS = 5000;

export interface Period {
  from_ms: number;
  to_ms: number;
}

export interface Times {
  p50_ms: number | null;
  p99_ms: number | null;
}

export interface Point extends Period {
  /** Commands per second, summed over all nodes. */
  operations: number;
  /** p50 and p99 of the write latency; null without writes. */
  p50_ms: number | null;
  p99_ms: number | null;
  /** The same for linearizable reads, and for the syncs of all nodes. */
  reads: Times;
  syncs: Times;
  /** Entries in the leader's log that a majority does not hold yet. */
  uncommitted: number;
  /** Clients with requests that wait for a leader. */
  held: number;
  /** Whether there was a time without a leader. */
  isLeaderless: boolean;
}

interface Counts {
  started_ms: number;
  commands: number;
  writes: number[];
  reads: number[];
  syncs: number[];
}

export interface History {
  points: Point[];
  /** Counters of each node at the last point. */
  counts: Map<string, Counts>;
  at_ms: number;
  /** Maximum since the last point, so that short peaks are visible. */
  uncommitted: number;
  held: number;
  wasWithoutLeader: boolean;
  /** The result of `ledTermOf` at the last update. */
  term: number;
  /** Nodes that are missing from the points before `lackingUntil_ms`. */
  lacking: string[];
  lackingUntil_ms: number;
}

export const NO_HISTORY: History = {
  points: [],
  counts: new Map(),
  at_ms: 0,
  uncommitted: 0,
  held: 0,
  wasWithoutLeader: false,
  term: 0,
  lacking: [],
  lackingUntil_ms: 0,
};

/** Return the history after an update of the cluster. */
export function record(history: History, cluster: Cluster): History {
  const leader = leaderOf(cluster);
  const term = ledTermOf(cluster);
  const alive = cluster.nodes.filter(isAlive);
  const held = sum(alive.map((node) => node.numbers.connections_held ?? 0));
  const waiting = leader === null ? 0 : leader.last_index - leader.commit_index;
  const seen = {
    uncommitted: Math.max(history.uncommitted, waiting),
    held: Math.max(history.held, held),
    // Each election raises the term, so even one between two updates is seen.
    wasWithoutLeader: history.wasWithoutLeader || term === 0 || term > history.term,
    term,
  };
  const fresh = { at_ms: cluster.at_ms, uncommitted: 0, held: 0, wasWithoutLeader: term === 0, term };
  const passedMs = cluster.at_ms - history.at_ms;
  // Start over if the clock went back or the page was suspended.
  if (history.at_ms === 0 || passedMs < 0 || passedMs > 10 * POINT_MS) {
    return { ...history, ...fresh, counts: countsOf(alive, new Map()) };
  }
  if (passedMs < POINT_MS) return { ...history, ...seen };

  const counts = countsOf(alive, history.counts);
  let commands = 0;
  const grown: Record<(typeof TIMED)[number], number[]> = { writes: [], reads: [], syncs: [] };
  for (const [id, now] of counts) {
    const before = history.counts.get(id);
    if (before === undefined || before.started_ms !== now.started_ms) continue;
    commands += Math.max(0, now.commands - before.commands);
    for (const kind of TIMED) {
      for (const [place, value] of now[kind].entries()) {
        grown[kind][place] = (grown[kind][place] ?? 0) + value - (before[kind][place] ?? 0);
      }
    }
  }
  const bounds = boundsOf(cluster);
  const point: Point = {
    from_ms: history.at_ms,
    to_ms: cluster.at_ms,
    operations: (commands * 1000) / passedMs,
    ...timesOf(bounds, grown.writes),
    reads: timesOf(bounds, grown.reads),
    syncs: timesOf(bounds, grown.syncs),
    uncommitted: seen.uncommitted,
    held: seen.held,
    isLeaderless: seen.wasWithoutLeader,
  };
  const points = [...history.points, point].filter(
    (one) => one.to_ms > cluster.at_ms - SPAN_MS && one.to_ms <= cluster.at_ms,
  );
  return { ...history, ...fresh, points, counts };
}

/** Return the highest term in which a responding node knows a leader; 0 if none does. */
export function ledTermOf(cluster: Cluster): number {
  return Math.max(0, ...cluster.nodes.filter((node) => isAlive(node) && node.leader).map((node) => node.term));
}

export function overlaps(one: Period, other: Period): boolean {
  return one.from_ms < other.to_ms && other.from_ms < one.to_ms;
}

/** Keep the counters of unreachable nodes, so that a brief outage loses no counts. */
function countsOf(nodes: Node[], before: Map<string, Counts>): Map<string, Counts> {
  const counts = new Map(before);
  for (const node of nodes) {
    counts.set(node.id, {
      started_ms: node.started_ms,
      commands: node.numbers.commands ?? 0,
      writes: node.write_counts,
      reads: node.read_counts,
      syncs: node.sync_counts,
    });
  }
  return counts;
}

/** Return the upper bounds of the latency buckets. */
export function boundsOf(cluster: Cluster): number[] {
  return cluster.nodes.find((node) => isAlive(node) && node.write_bounds_ms.length > 0)?.write_bounds_ms ?? [];
}

export function timesOf(bounds: number[], counts: number[]): Times {
  return { p50_ms: quantile(bounds, counts, 0.5), p99_ms: quantile(bounds, counts, 0.99) };
}

/** Return the upper bound of the bucket that holds a quantile; null without samples. */
export function quantile(bounds: number[], counts: number[], part: number): number | null {
  const total = sum(counts);
  if (total <= 0 || bounds.length === 0) return null;
  let passed = 0;
  for (const [place, value] of counts.entries()) {
    passed += value;
    if (passed >= part * total) return bounds[place] ?? bounds[bounds.length - 1] ?? null;
  }
  return null;
}

function sum(values: number[]): number {
  return values.reduce((total, value) => total + value, 0);
}
