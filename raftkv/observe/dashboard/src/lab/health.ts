// The one glance at a lab: do writes go on, and who is missing. Pure.

import { type Cluster, leaderOf } from "../cluster";
import { count, list } from "../format";
import type { Health, Level } from "../health";
import { type Lab, cableBetween, isHurt } from "./state";

// A leader may pause for a moment, which is no news.
const PAUSE_MS = 1000;
const SLICES_A_SECOND = 4;

export function judgeLab(cluster: Cluster, lab: Lab): Health {
  const say = (level: Level, headline: string, detail: string): Health => ({
    level,
    headline,
    detail,
    alarms: [],
    spare: null,
  });
  const broken = lab.verdict.filter((one) => one.problems.length > 0);
  if (broken.length > 0) {
    return say("bad", "A promise was broken", "This must never happen. The data and logs are kept.");
  }
  switch (lab.mode) {
    case "starting":
      return say("warning", "The cluster is starting", "Its first election waits for all nodes.");
    case "failed":
      return say("bad", "The cluster failed", `${lab.failure}. Its data and logs are kept.`);
    case "judging":
      return say("good", "Everything is compared", "The clients wait until every node was read.");
    case "ended":
      return say("good", "The lab has ended, and every promise was kept", "");
  }
  const leader = leaderOf(cluster);
  const side = sideOf(cluster, lab);
  const isLed = leader !== null && side.includes(leader.id);
  if (isLed && leader.disk_full && lab.full.includes(leader.id)) {
    return say(
      "bad",
      "Writes are refused: the leader's disk is full",
      "Each client is told so. What was acknowledged stays, and reads go on.",
    );
  }
  if (!isLed || lab.silent_ms > PAUSE_MS) {
    const seconds = (lab.silent_ms / 1000).toFixed(1);
    const waiting = isLed ? `Writes wait, though ${leader.id} leads` : "Writes wait for a leader";
    return say(
      "bad",
      side.length > 0 ? waiting : "Writes wait: no node reaches a majority",
      lab.silent_ms > 0
        ? `None was acknowledged for ${seconds} s. Those that were before are on the disks.`
        : "Those that were acknowledged are on the disks.",
    );
  }
  const leads = `${leader.id} leads in term ${count(leader.term)}, and writes are acknowledged.`;
  if (!isHurt(lab)) return say("good", "All is well", leads);
  const missing = cluster.nodes.map((node) => node.id).filter((id) => !side.includes(id));
  return say(
    "warning",
    missing.length > 0
      ? `The cluster goes on without ${list(missing)}`
      : "The cluster goes on with something broken",
    leads,
  );
}

/** Writes acknowledged in a second, on average of what is shown. */
export function rateOf(lab: Lab): number {
  // The time before the first write does not count.
  const slices = lab.pulse.slice(Math.max(0, lab.pulse.findIndex(Boolean)));
  const total = slices.reduce((sum, value) => sum + value, 0);
  return (SLICES_A_SECOND * total) / Math.max(1, slices.length);
}

/** Return the nodes that can agree on something: a majority around one of them, best the leader. */
export function sideOf(cluster: Cluster, lab: Lab): string[] {
  const working = cluster.nodes.map((node) => node.id).filter((id) => lab.states[id] === "running");
  const leader = leaderOf(cluster)?.id;
  const isLinked = (one: string, other: string) =>
    one === other || ["whole", "slow"].includes(cableBetween(lab, one, other));
  const sides = working
    .sort((one, other) => Number(other === leader) - Number(one === leader))
    .map((one) => working.filter((other) => isLinked(one, other)))
    .filter((side) => side.length > cluster.nodes.length / 2);
  return sides[0] ?? [];
}
