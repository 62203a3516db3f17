// Health of the lab's cluster: whether writes succeed, and which nodes are missing. Pure.

import { type Cluster, leaderOf, memberRoleOf } from "../cluster";
import { count, list } from "../format";
import type { Health, Level } from "../health";
import { type Lab, linkBetween, hasFault } from "./state";

// Shorter pauses of the leader are not reported.
const PAUSE_MS = 1000;
const SLICES_PER_SECOND = 4;

export function assessLabHealth(cluster: Cluster, lab: Lab): Health {
  const say = (level: Level, headline: string, detail: string): Health => ({
    level,
    headline,
    detail,
    alarms: [],
    spare: null,
  });
  const broken = lab.verdict.filter((one) => one.problems.length > 0);
  if (broken.length > 0) {
    return say("bad", "A check failed", "This must never happen. The data and logs are kept.");
  }
  switch (lab.mode) {
    case "starting":
      return say("warning", "The cluster is starting", "Its first election waits for all nodes.");
    case "failed":
      return say("bad", "The cluster failed", `${lab.failure}. Its data and logs are kept.`);
    case "judging":
      return say("good", "Running the checks", "The clients are paused until every node has been read.");
    case "ended":
      return say("good", "The lab has ended, and all checks passed", "");
  }
  const leader = leaderOf(cluster);
  const side = sideOf(cluster, lab);
  const isLed = leader !== null && side.includes(leader.id);
  if (isLed && leader.disk_full && lab.full.includes(leader.id)) {
    return say(
      "bad",
      "Writes are refused: the leader's disk is full",
      "Clients receive an error. Acknowledged writes are safe, and reads continue.",
    );
  }
  if (!isLed || lab.silent_ms > PAUSE_MS) {
    const seconds = (lab.silent_ms / 1000).toFixed(1);
    const waiting = isLed ? `Writes wait, although ${leader.id} is the leader` : "Writes wait for a leader";
    return say(
      "bad",
      side.length > 0 ? waiting : "Writes wait: no node reaches a majority",
      lab.silent_ms > 0
        ? `No write has been acknowledged for ${seconds} s. Earlier writes are safe on disk.`
        : "Acknowledged writes are safe on disk.",
    );
  }
  const leads = `${leader.id} is the leader in term ${count(leader.term)}, and writes are acknowledged.`;
  if (!hasFault(lab)) return say("good", "All is well", leads);
  const missing = cluster.nodes.map((node) => node.id).filter((id) => !side.includes(id));
  return say(
    "warning",
    missing.length > 0
      ? `The cluster is available without ${list(missing)}`
      : "The cluster is available despite a fault",
    leads,
  );
}

/** Return the mean number of acknowledged writes per second over the time shown. */
export function rateOf(lab: Lab): number {
  // The time before the first write does not count.
  const slices = lab.pulse.slice(Math.max(0, lab.pulse.findIndex(Boolean)));
  const total = slices.reduce((sum, value) => sum + value, 0);
  return (SLICES_PER_SECOND * total) / Math.max(1, slices.length);
}

/** Return a majority that one node can reach, preferably the leader's; empty if there is none. */
export function sideOf(cluster: Cluster, lab: Lab): string[] {
  const working = cluster.nodes.map((node) => node.id).filter((id) => lab.states[id] === "running");
  const leader = leaderOf(cluster)?.id;
  const isLinked = (one: string, other: string) =>
    one === other || ["whole", "slow"].includes(linkBetween(lab, one, other));
  const votes = (id: string) => memberRoleOf(cluster, id) !== "observer";
  const voters = cluster.nodes.filter((node) => votes(node.id)).length;
  const sides = working
    .sort((one, other) => Number(other === leader) - Number(one === leader))
    .map((one) => working.filter((other) => isLinked(one, other)))
    .filter((side) => side.filter(votes).length > voters / 2);
  return sides[0] ?? [];
}
