// Clusters for the tests: three nodes, of which n1 leads, and what the test changes.

import { type Cluster, EMPTY, type ClusterEvent, type Message, type Node, type Verdict, take } from "./cluster";

const NAMES = ["n1", "n2", "n3"];

export const HEALTHY: Verdict = {
  level: "healthy",
  problem: "",
  outlook: "The cluster can tolerate 1 more failure.",
  majority: NAMES,
  notes: [],
};

export function node(id: string, changes: Partial<Node> = {}): Node {
  return {
    id,
    known: true,
    reach: id === "n1" ? "self" : "answers",
    busy: null,
    heard_ms: 0,
    round_trip_ms: id === "n1" ? null : 0.4,
    started_ms: 1000,
    version: "1.0.0",
    page: `${id}:7201`,
    role: id === "n1" ? "leader" : "follower",
    term: 4,
    leader: "n1",
    commit_index: 100,
    applied_index: 100,
    first_index: 1,
    last_index: 100,
    snapshot_index: 0,
    state_hash: "ab",
    keys: 5,
    dataset_bytes: 1000,
    dataset_bytes_max: 0,
    dataset_full: false,
    evictable_bytes: 0,
    databases: [],
    caches: [],
    search_indexes: [],
    search_index_count: 0,
    disk_full: false,
    disk_used_bytes: 3e7,
    disk_free_bytes: 8e10,
    admitted: true,
    waiting_for: [],
    draining: false,
    failure: "",
    warnings: {},
    files_checked_ms: 1000,
    file_repairs: 0,
    backup_age_s: -1,
    archive_lag_s: -1,
    election_timeout_ms: 300,
    peers: NAMES.filter((name) => name !== id).map((name) => ({
      id: name,
      link: "up",
      match_index: 100,
      silent_ms: 0,
      same_hash_index: 0,
    })),
    members: NAMES.map((name) => ({ id: name, client: `${name}:7001`, voter: true, role: "voter" })),
    numbers: {},
    durable_index: 100,
    tail_index: 101,
    tail: [],
    write_bounds_ms: [1, 10, 100],
    write_counts: [0, 0, 0, 0],
    read_counts: [],
    sync_counts: [],
    ...changes,
  };
}

export function event(
  source: string,
  at_ms: number,
  name: string,
  fields: ClusterEvent["fields"] = {},
): ClusterEvent {
  return { id: `${source}/1000/${at_ms} ${name}`, node: source, at_ms, name, fields };
}

export function message(changes: Partial<Message> = {}): Message {
  return {
    kind: "snapshot",
    format: 1,
    beat: 1,
    at_ms: 60_000,
    node: "n1",
    nodes: {},
    events: [],
    verdict: HEALTHY,
    ...changes,
  };
}

export function cluster(
  changes: Record<string, Partial<Node>> = {},
  events: ClusterEvent[] = [],
): Cluster {
  const nodes = Object.fromEntries(NAMES.map((name) => [name, node(name, changes[name])]));
  return take(EMPTY, message({ nodes, events }));
}
