// What the lab's banner shows: the state of the lab, or else the verdict on its cluster. Pure.

import { membersOf } from "../cluster";
import { list } from "../format";
import { type Health, healthOf, plainHealth } from "../health";
import type { Lab, LabLive } from "./state";

const SLICES_PER_SECOND = 4;

export function labHealthOf({ cluster, lab, isConnected }: LabLive): Health {
  if (lab.checks.some((one) => one.problems.length > 0)) {
    return plainHealth("bad", "A check failed", "This must never happen. The data and logs are kept.");
  }
  if (lab.mode === "ended") return plainHealth("good", "The lab has ended, and all checks passed");
  if (lab.mode === "failed") {
    return plainHealth("bad", "The cluster failed", `${lab.failure}. Its data and logs are kept.`);
  }
  if (isConnected && lab.mode === "starting") {
    return plainHealth("warning", "The cluster is starting", "Its first election waits for all nodes.");
  }
  if (isConnected && lab.mode === "judging") {
    return plainHealth("good", "Running the checks", "The clients are paused until every node has been read.");
  }
  const health = healthOf(cluster, isConnected);
  const { level, majority = [] } = cluster.verdict ?? {};
  const voters = membersOf(cluster).filter((member) => member.voter);
  const missing = voters.map((member) => member.id).filter((id) => !majority.includes(id));
  // The lab's view has no room for the notes.
  if (!isConnected || level !== "degraded" || missing.length === 0) return health;
  return { ...health, headline: `The cluster is available without ${list(missing)}` };
}

/** Return the mean number of acknowledged writes per second over the time shown. */
export function rateOf(lab: Lab): number {
  // The time before the first write does not count.
  const slices = lab.pulse.slice(Math.max(0, lab.pulse.findIndex(Boolean)));
  const total = slices.reduce((sum, value) => sum + value, 0);
  return (SLICES_PER_SECOND * total) / Math.max(1, slices.length);
}
