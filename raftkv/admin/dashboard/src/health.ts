// Cluster health, with alarms and their remedies. Pure.

import {
  type Busy,
  type Cluster,
  type DatabaseReport,
  type Node,
  dataReporterOf,
  differingNodes,
  isAlive,
  isAwaited,
  lagOf,
  leaderNameOf,
  leaderOf,
  leadsSince,
  lostAt,
  membersOf,
} from "./cluster";
import { bytes, capitalized, clock, count, duration, list, plural } from "./format";
import { electionOf, reasonFor } from "./timeline";

export type Level = "good" | "warning" | "bad";

export interface Alarm {
  key: string;
  level: "warning" | "bad";
  title: string;
  /** What it means, and what to do. */
  remedy: string;
}

export interface Health {
  level: Level;
  headline: string;
  detail: string;
  alarms: Alarm[];
  /** Voters that may still fail before the cluster stops; null without a majority. */
  spare: number | null;
}

// Same threshold as /readyz: a follower this far behind serves stale data.
const LAG_MAX = 10_000;
const FREE_BYTES_MIN = 512 * 1024 * 1024;
const DATASET_SHARE = 0.9;
// How long the cause of an election is shown.
const REASON_MS = 3_600_000;

export function assessHealth(cluster: Cluster): Health {
  const voters = membersOf(cluster).filter((member) => member.voter);
  const byId = new Map(cluster.nodes.map((node) => [node.id, node]));
  const working = voters.filter((voter) => {
    const node = byId.get(voter.id);
    if (node === undefined) return false;
    return isAwaited(node) || (isAlive(node) && node.admitted && !node.failure);
  });
  const quorum = Math.floor(voters.length / 2) + 1;
  const spare = working.length >= quorum ? working.length - quorum : null;
  const leader = leaderNameOf(cluster);
  const alarms = [
    ...cluster.nodes.flatMap((node) => nodeAlarms(cluster, node)),
    ...linkAlarms(cluster),
    ...dataAlarms(cluster),
    ...reportedAlarms(cluster),
    ...versionAlarms(cluster),
  ];
  const answering =
    working.length === voters.length
      ? `${voters.length === 1 ? "The only voter is up" : `All ${voters.length} voters are up`}`
      : `${working.length} of ${plural(voters.length, "voter")} are up`;

  if (voters.length === 0) {
    return { level: "warning", headline: "Waiting for data", detail: "", alarms, spare };
  }
  const founding = cluster.nodes.find((node) => isAlive(node) && node.waiting_for.length > 0);
  if (!leader && founding !== undefined) {
    return {
      level: "warning",
      headline: "The new cluster is waiting for its first election",
      detail: `The first election needs all members. Start ${list(founding.waiting_for)}.`,
      alarms,
      spare,
    };
  }
  if (spare === null) {
    const missing = quorum - working.length;
    return {
      level: "bad",
      headline: `${cluster.via} cannot reach a majority and accepts no writes`,
      detail:
        `It reaches ${working.length} of ${plural(voters.length, "voter")} and needs ${quorum}. ` +
        `If the others are down, the cluster is unavailable: restart ${missing === 1 ? "one" : missing} of them. ` +
        "Acknowledged writes are safe on disk. If they are running, the network is partitioned and " +
        `they continue without ${cluster.via}: open this page on one of them.`,
      alarms,
      spare,
    };
  }
  if (!leader) {
    return {
      level: "bad",
      headline: "No leader: writes wait for an election",
      detail: `${answering}, which is enough to elect one. An election usually takes less than a second.`,
      alarms,
      spare,
    };
  }
  if (byId.get(leader)?.busy) {
    return {
      level: "bad",
      headline: `The leader ${leader} is busy: clients wait`,
      detail: `${answering}. A long command causes no election.`,
      alarms,
      spare,
    };
  }
  const bad = alarms.some((alarm) => alarm.level === "bad");
  return {
    level: bad ? "bad" : alarms.length > 0 ? "warning" : "good",
    headline: bad
      ? "The cluster needs attention"
      : alarms.length > 0
        ? "The cluster is available, with warnings"
        : "All is well",
    detail: `${leadership(cluster)}. ${answering}. ${survival(spare, voters.length)}`,
    alarms,
    spare,
  };
}

/** Describe the leader: since when it leads and, if the election was recent, why. */
function leadership(cluster: Cluster): string {
  const leader = leaderOf(cluster);
  if (leader === null) return `${leaderNameOf(cluster)} is the leader`;
  const since = leadsSince(cluster, leader);
  if (since === null) return `${leader.id} is the leader`;
  const election = cluster.at_ms - since < REASON_MS ? electionOf(cluster, leader) : null;
  const reason = election === null ? "" : reasonFor(cluster, election);
  const leads = `${leader.id} has been the leader since ${clock(since, cluster.at_ms)}`;
  return reason ? `${leads}, because ${reason}` : leads;
}

export function survival(spare: number, voters: number): string {
  if (voters === 1) return "A single node cannot tolerate any failure.";
  if (spare === 0) return "One more failure would stop all writes.";
  return `The cluster can tolerate ${plural(spare, "more failure")}.`;
}

function nodeAlarms(cluster: Cluster, node: Node): Alarm[] {
  const alarms: Alarm[] = [];
  const add = (kind: string, level: Alarm["level"], title: string, remedy: string) =>
    alarms.push({ key: `${kind} ${node.id}`, level, title, remedy });
  const heardMs = lostAt(cluster, node);
  const since = heardMs ? ` since ${clock(heardMs, cluster.at_ms)}` : "";

  if (node.reach === "down") {
    add(
      "down",
      "warning",
      since ? `${node.id} has been unreachable${since}` : `${node.id} is unreachable`,
      `${lastLinkError(cluster, node)}Unless you stopped it, check its log and restart it; it catches up ` +
        "automatically. If it is running, check the network to its peer port.",
    );
    return alarms;
  }
  if (node.busy) {
    const title = `${node.id} has been busy for ${duration(node.busy.duration_ms)} with one command`;
    const frozen = node.id === cluster.via ? " Meanwhile, the rest of this page stands still." : "";
    add("busy", "warning", title, busyRemedy(node.busy) + frozen);
    return alarms;
  }
  if (node.reach === "silent") {
    add(
      "silent",
      "warning",
      `${node.id} is connected but has not responded${since}`,
      "Its process is frozen, or its machine is overloaded or out of memory. " +
        "If this persists, restart it.",
    );
    return alarms;
  }
  if (!isAlive(node)) return alarms;
  if (node.failure) {
    add("failure", "bad", `${node.id} is stopping: ${node.failure}`, "See its log for details.");
  }
  if (node.draining) {
    add(
      "draining",
      "warning",
      `${node.id} is shutting down`,
      "It is draining first. No action is needed if you stopped it.",
    );
  }
  if (node.disk_full) {
    add(
      "full",
      "bad",
      `The disk of ${node.id} is full`,
      "It cannot store new entries. Free space on the file system of its data directory; it " +
        "then resumes automatically.",
    );
  } else if (node.warnings.disk) {
    add("space", "warning", `The disk of ${node.id} is nearly full`, `${capitalized(node.warnings.disk)}.`);
  } else if (node.disk_free_bytes > 0 && node.disk_free_bytes < FREE_BYTES_MIN) {
    add(
      "space",
      "warning",
      `${node.id} has only ${bytes(node.disk_free_bytes)} of disk space left`,
      "Free some space: a node with a full disk accepts no writes.",
    );
  }
  if (!node.admitted && node.waiting_for.length === 0) {
    add(
      "admitted",
      "warning",
      `${node.id} does not count toward the quorum yet`,
      "Its disk is new to the cluster. It receives the data first, then votes again automatically.",
    );
  }
  const lag = lagOf(cluster, node);
  if (lag > LAG_MAX) {
    add(
      "behind",
      "warning",
      `${node.id} is ${count(lag)} entries behind`,
      "After a restart it catches up within minutes. If the number grows, its disk, CPU " +
        "or network is too slow for the load.",
    );
  }
  return alarms;
}

function busyRemedy(busy: Busy): string {
  if (busy.is_applying) return "The command is in the log, so every node must finish it. A restart would repeat it.";
  if (!busy.stop_id) return "Its log names the command, which fails when it reaches its time limit.";
  return `Run raftkv busy to see the command and its client, and raftkv busy --stop ${busy.stop_id} to stop it.`;
}

/** Why the last attempt to reach a node failed, according to the node that sends the feed. */
function lastLinkError(cluster: Cluster, node: Node): string {
  const reporter = cluster.nodes.find((one) => one.id === cluster.via);
  const link = reporter?.peers.find((peer) => peer.id === node.id)?.link ?? "";
  const error = link.replace(/^\[Errno -?\d+\] /, "");
  return error && error !== "up" ? `${cluster.via} could not connect: ${error}. ` : "";
}

/** Alarms for pairs of nodes that are both up but cannot reach each other. */
function linkAlarms(cluster: Cluster): Alarm[] {
  const alive = cluster.nodes.filter(isAlive);
  const alarms: Alarm[] = [];
  for (const [position, one] of alive.entries()) {
    for (const other of alive.slice(position + 1)) {
      const there = one.peers.find((peer) => peer.id === other.id);
      const back = other.peers.find((peer) => peer.id === one.id);
      if (there === undefined || back === undefined) continue;
      if (there.link === "up" || back.link === "up") continue;
      const refusal = [there.link, back.link].find((link) => link?.includes("address tokens"));
      alarms.push({
        key: `link ${one.id} ${other.id}`,
        level: "warning",
        title: `${one.id} and ${other.id} cannot reach each other`,
        remedy: refusal
          ? `Both are running, but ${refusal}.`
          : "Both are running. Check the network and the firewall between their peer ports" +
            (there.link ? `; ${one.id} reports: ${there.link}.` : "."),
      });
    }
  }
  return alarms;
}

export function isNearLimit({ used_bytes, bytes_max }: DatabaseReport): boolean {
  return bytes_max > 0 && used_bytes >= DATASET_SHARE * bytes_max;
}

function dataAlarms(cluster: Cluster): Alarm[] {
  const alarms: Alarm[] = [];
  const limited = cluster.nodes.filter((node) => isAlive(node) && node.dataset_bytes_max > 0);
  // The leader counts the evictable bytes, so the other nodes' figures are late.
  const reporter = dataReporterOf(cluster);
  // A user that is bound to databases does not get the caches of the others.
  const hasCaches = Boolean(reporter?.caches.length || reporter?.evictable_bytes);
  const most = hasCaches ? reporter : limited.sort((a, b) => b.dataset_bytes - a.dataset_bytes)[0];
  if (most !== undefined) {
    const kept = most.dataset_bytes - most.evictable_bytes;
    const share = kept / most.dataset_bytes_max;
    const sizes = `${bytes(kept)} of ${bytes(most.dataset_bytes_max)}${hasCaches ? ", not counting caches" : ""}`;
    if (hasCaches ? most.dataset_full : share >= 1) {
      alarms.push({
        key: "dataset",
        level: "bad",
        title: `The dataset has reached maxmemory: ${sizes}`,
        remedy:
          "Writes that would add data are refused. Delete keys, or raise the limit with CONFIG SET " +
          "maxmemory if every node has enough memory.",
      });
    } else if (hasCaches ? most.warnings.maxmemory : share >= DATASET_SHARE) {
      alarms.push({
        key: "dataset",
        level: "warning",
        title: `The dataset is close to maxmemory: ${sizes}`,
        remedy: "Delete keys, or raise the limit with CONFIG SET maxmemory, before writes are refused.",
      });
    }
  }
  for (const { db, used_bytes, bytes_max } of (reporter?.databases ?? []).filter(isNearLimit)) {
    const state = used_bytes >= bytes_max ? "has reached" : "is close to";
    alarms.push({
      key: `database ${db}`,
      level: "warning",
      title: `Database ${db} ${state} its limit: ${bytes(used_bytes)} of ${bytes(bytes_max)}`,
      remedy: `At the limit, its writes that add data are refused. Delete keys, or raise the limit with RAFT DBLIMIT ${db} SIZE.`,
    });
  }
  for (const differing of differingNodes(cluster)) {
    alarms.push({
      key: `differs ${differing}`,
      level: "bad",
      title: `The data on ${differing} differs from the other nodes`,
      remedy:
        "That machine's memory or disk is probably faulty. The node stops once a majority confirms " +
        "the mismatch. Then replace its data directory; it resyncs from the others.",
    });
  }
  return alarms;
}

// Kinds of warnings that this page finds for itself.
const OWN_KINDS = ["majority", "peer", "disk", "maxmemory", "database_limit"];
const WARNING_TITLES: Record<string, string> = {
  memory: "Memory is running out on",
  slow_disk: "The disk is slow on",
  search: "A search index is unavailable on",
  clock: "The clock is wrong on",
  certificate: "A certificate needs attention on",
  backup: "A backup is overdue, according to",
  archive: "The archive is behind, according to",
  settings: "A configured setting is ignored on",
  restore: "A restore in place is unfinished, according to",
  pin: "Check node.cluster_id of",
  old_copy: "The data directory is an old copy on",
  script: "A script is refused again and again on",
  password: "No password protects",
  address: "The configured address is not the cluster's on",
};

/** The warnings that nodes report; one that several report alike is shown once. */
function reportedAlarms(cluster: Cluster): Alarm[] {
  const found = new Map<string, { kind: string; nodes: string[] }>();
  for (const node of cluster.nodes.filter(isAlive)) {
    for (const [kind, text] of Object.entries(node.warnings)) {
      if (OWN_KINDS.includes(kind)) continue;
      found.set(text, { kind, nodes: [...(found.get(text)?.nodes ?? []), node.id] });
    }
  }
  return [...found].map(([text, { kind, nodes }]) => ({
    key: `reported ${kind} ${nodes[0]}`,
    level: "warning",
    title: `${WARNING_TITLES[kind] ?? "A warning from"} ${list(nodes)}`,
    remedy: `${capitalized(text)}.`,
  }));
}

function versionAlarms(cluster: Cluster): Alarm[] {
  const versions = new Map<string, string[]>();
  for (const node of cluster.nodes.filter(isAlive)) {
    versions.set(node.version, [...(versions.get(node.version) ?? []), node.id]);
  }
  if (versions.size < 2) return [];
  const which = [...versions].map(([version, nodes]) => `${version} on ${list(nodes)}`);
  return [
    {
      key: "versions",
      level: "warning",
      title: `The nodes run different versions: ${which.join(", ")}`,
      remedy: "This is expected during an upgrade. New commands work once all nodes are upgraded.",
    },
  ];
}
