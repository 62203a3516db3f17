// Words the verdict on the cluster's health for the banner. Pure.
//
// The node judges the cluster (raftkv/health/). The page judges only whether that verdict is current.

import { type Cluster, leaderOf, leadsSince } from "./cluster";
import { clock } from "./format";
import { electionOf, reasonFor } from "./timeline";

export type Level = "good" | "warning" | "bad";

export interface Health {
  level: Level;
  headline: string;
  detail: string;
  notes: [text: string, remedy: string][];
}

// How long the cause of an election is shown.
const REASON_MS = 3_600_000;

export function plainHealth(level: Level, headline: string, detail = ""): Health {
  return { level, headline, detail, notes: [] };
}

/** `isCurrent` says whether the feed is alive. */
export function healthOf(cluster: Cluster, isCurrent: boolean): Health {
  const { verdict, via } = cluster;
  if (!isCurrent) {
    return plainHealth("bad", "The state of the cluster is unknown", "This page receives no updates.");
  }
  if (verdict === null) return plainHealth("warning", "Waiting for the nodes' reports");
  if (verdict === undefined) {
    const advice = "Open the page on an upgraded node, or run `raftkv health`.";
    return plainHealth("warning", `${via} is too old to judge the cluster for this page`, advice);
  }
  const { level, problem, outlook, notes } = verdict;
  if (level === "unhealthy") return { level: "bad", headline: `No writes: ${problem}`, detail: outlook, notes };
  const detail = `${leadership(cluster)} ${outlook}`;
  if (level === "healthy") return { level: "good", headline: "All is well", detail, notes };
  return { level: "warning", headline: "The cluster is available, with warnings", detail, notes };
}

/** Describe the leader: since when it leads and, if the election was recent, why. */
function leadership(cluster: Cluster): string {
  const leader = leaderOf(cluster);
  if (leader === null) return "";
  const since = leadsSince(cluster, leader);
  if (since === null) return `${leader.id} is the leader.`;
  const election = cluster.at_ms - since < REASON_MS ? electionOf(cluster, leader) : null;
  const reason = election === null ? "" : reasonFor(cluster, election);
  const leads = `${leader.id} has been the leader since ${clock(since, cluster.at_ms)}`;
  return reason ? `${leads}, because ${reason}.` : `${leads}.`;
}
