// The periods without a leader. The charts' points find them to the second, and the nodes' events
// time them to the millisecond. Pure.

import { JOINED_MS, POINT_MS, type Period, type Point, ledTermOf, overlaps } from "./chartData";
import type { Cluster, ClusterEvent } from "./cluster";

// A point without a leader may lie this far from the election that it shows.
const SLACK_MS = 1200;

export interface Outage extends Period {
  /** What is known of its length: `least` if it may reach into a time without points. */
  length: "exact" | "about" | "least";
  isOngoing?: boolean;
}

/** Return the outages, oldest first. Each change of term belongs to one. */
export function outagesOf(cluster: Cluster, points: Point[]): Outage[] {
  let elections = electionsOf(cluster, points);
  const gaps: Outage[] = [];
  for (const gap of gapsIn(cluster, points, elections)) {
    const timed = elections.filter((one) => one.length === "exact" && isNear(one, gap));
    const isTimed = (point: Point) => timed.some((one) => isNear(one, point));
    if (!gap.isOngoing && points.filter((point) => overlaps(point, gap)).every(isTimed)) continue;
    gaps.push(gap);
    elections = elections.filter((one) => !isNear(one, gap) || (one.length === "exact" && one.from_ms >= gap.to_ms));
  }
  return [...elections, ...gaps].sort((a, b) => a.from_ms - b.from_ms);
}

function isNear(one: Period, other: Period): boolean {
  return overlaps({ from_ms: one.from_ms - SLACK_MS, to_ms: one.to_ms + SLACK_MS }, other);
}

/** Return the runs of points without a leader. A run ends where a leader was heard. */
function gapsIn(cluster: Cluster, points: Point[], elections: Outage[]): Outage[] {
  const gaps: Outage[] = [];
  for (const [place, { from_ms, to_ms, isLeaderless }] of points.entries()) {
    if (!isLeaderless) continue;
    const [before, after] = [points[place - 1], points[place + 1]];
    const isJoined = before !== undefined && from_ms - before.to_ms < JOINED_MS;
    const wasLed = (since_ms: number) =>
      elections.some((one) => one.length === "exact" && since_ms <= one.from_ms && one.from_ms < to_ms);
    const earlier = isJoined && before.isLeaderless && !wasLed(before.to_ms) ? gaps.pop() : undefined;
    const gap: Outage = { from_ms, length: isJoined ? "about" : "least", ...earlier, to_ms };
    if (after === undefined && ledTermOf(cluster) === 0) gaps.push({ ...gap, to_ms: cluster.at_ms, isOngoing: true });
    else gaps.push((after?.from_ms ?? cluster.at_ms) - to_ms < JOINED_MS ? gap : { ...gap, length: "least" });
  }
  return gaps;
}

/** Return the best report of each term's election, unless the points contradict it. */
function electionsOf(cluster: Cluster, points: Point[]): Outage[] {
  const led_ms = (period: Period) =>
    points
      .filter((point) => !point.isLeaderless)
      .reduce((sum, one) => sum + Math.max(0, Math.min(one.to_ms, period.to_ms) - Math.max(one.from_ms, period.from_ms)), 0);
  // Followers believe in a silent leader until their timeout ends.
  const believed_ms = 2 * Math.max(...cluster.nodes.map((node) => node.election_timeout_ms ?? 0)) + POINT_MS;
  const best = new Map<number, Outage>();
  const rank = (one: Outage) => (one.length === "exact" ? one.to_ms - one.from_ms : Number.POSITIVE_INFINITY);
  for (const [term, report] of reportsIn(cluster.events)) {
    // A node that was cut off reports too long a time, and one with a wrong clock another time.
    const around = { from_ms: report.to_ms - SLACK_MS, to_ms: report.to_ms + SLACK_MS };
    if (led_ms(report) > believed_ms || led_ms(around) === 2 * SLACK_MS) continue;
    const known = best.get(term);
    if (known === undefined || rank(report) < rank(known)) best.set(term, report);
  }
  return [...best.values()];
}

/** Yield each term that a node saw begin, with the time since that node heard the leader before. */
function* reportsIn(events: ClusterEvent[]): Generator<[term: number, Outage]> {
  const processes = new Map<string, { term: number; isFollower: boolean; heard_ms?: number }>();
  for (const { id, name, at_ms, fields } of events) {
    if (name !== "leader_changed") continue;
    const process = id.slice(0, id.lastIndexOf("/"));
    const before = processes.get(process);
    const [term, isLeader] = [Number(fields.term), fields.role === "leader"];
    // Only a node that followed a leader knows how long it has been silent.
    if (before?.isFollower && (isLeader || !fields.leader)) before.heard_ms ??= at_ms - Number(fields.silent_ms);
    if (!fields.leader) continue;
    processes.set(process, { term, isFollower: !isLeader });
    if (term === before?.term) continue;
    if (before?.heard_ms !== undefined) yield [term, { from_ms: before.heard_ms, to_ms: at_ms, length: "exact" }];
    else if (isLeader) yield [term, { from_ms: at_ms, to_ms: at_ms, length: "about" }];
  }
}
