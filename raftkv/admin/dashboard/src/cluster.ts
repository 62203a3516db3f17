// The page's model of the cluster, and how feed messages update it.
// Pure: the fields are those of raftkv/admin/reports.py and raftkv/admin/feed.py.

export const FORMAT = 1;
const EVENTS_MAX = 2000;
const HASHES_MAX = 400;

export type Reach = "self" | "answers" | "asked" | "silent" | "down";

export interface PeerReport {
  id: string;
  link: string;
  match_index: number;
  silent_ms: number;
  /** Last index at which the peer had the reporting node's state hash; 0 if none. */
  same_hash_index: number;
}

export interface MemberReport {
  id: string;
  client: string;
  voter: boolean;
  role: string;
}

export interface IndexReport {
  /** Percent-encoded. */
  name: string;
  state: string;
  progress: number;
  documents: number;
  failures: number;
  used_bytes: number;
  searches: number;
}

export interface DatabaseReport {
  db: number;
  used_bytes: number;
  /** 0 for no limit. */
  bytes_max: number;
}

export interface CacheReport {
  db: number;
  /** Percent-encoded. */
  prefix: string;
  /** 0 for a keep rule. */
  bytes_max: number;
  used_bytes: number;
  keys: number;
  /** Reads on the reporting node since it started. The other figures are the cluster's. */
  hits: number;
  misses: number;
  evicted_keys: number;
}

export interface Busy {
  duration_ms: number;
  is_applying: boolean;
  /** Empty if it cannot be stopped. */
  stop_id: string;
}

export interface Node {
  id: string;
  /** Whether it has reported since the page was opened; if not, the report fields are missing. */
  known: boolean;
  /** Its reachability from the node that serves this page. */
  reach: Reach;
  /** Its long command, during which its report stands still. */
  busy: Busy | null;
  /** Time of its last response, if it has stopped responding. */
  heard_ms: number;
  round_trip_ms: number | null;
  started_ms: number;
  /** Empty until it has joined; a node of 0.7.0 sends none. */
  cluster_id?: string;
  version: string;
  page: string;
  role: string;
  term: number;
  leader: string;
  commit_index: number;
  applied_index: number;
  first_index: number;
  last_index: number;
  snapshot_index: number;
  state_hash: string;
  keys: number;
  dataset_bytes: number;
  dataset_bytes_max: number;
  dataset_full: boolean;
  evictable_bytes: number;
  /** Those with keys or a limit that the user may see. */
  databases: DatabaseReport[];
  caches: CacheReport[];
  /** The first of `search_index_count`, by name. */
  search_indexes: IndexReport[];
  search_index_count: number;
  disk_full: boolean;
  disk_used_bytes: number;
  disk_free_bytes: number;
  admitted: boolean;
  waiting_for: string[];
  draining: boolean;
  failure: string;
  /** The node's own warnings by kind. */
  warnings: Record<string, string>;
  files_checked_ms: number;
  file_repairs: number;
  /** Seconds since the newest backup, and since the end of the archive; -1 for none. */
  backup_age_s: number;
  archive_lag_s: number;
  election_timeout_ms: number;
  peers: PeerReport[];
  members: MemberReport[];
  numbers: Record<string, number>;
  durable_index: number;
  tail_index: number;
  /** Term, kind and bytes of its newest log entries. */
  tail: [number, number, number][];
  write_bounds_ms: number[];
  write_counts: number[];
  read_counts: number[];
  sync_counts: number[];
}

export interface ClusterEvent {
  id: string;
  node: string;
  at_ms: number;
  name: string;
  fields: Record<string, string | number>;
}

/** One second on one node (raftkv/admin/samples.py). A histogram is bucket, count, ... */
export type Sample = [
  from_ms: number,
  to_ms: number,
  hadLeader: boolean,
  commands: number,
  uncommitted: number,
  held: number,
  writes: number[],
  reads: number[],
  syncs: number[],
];

/** The samples of one process; their times count from `age_ms` before the message. */
export interface Series {
  process: [node: string, started_ms: number];
  age_ms: number;
  samples: Sample[];
}

/** The health of the cluster from one node's side (raftkv/health/verdict.py). */
export interface Verdict {
  level: "healthy" | "degraded" | "unhealthy";
  problem: string;
  outlook: string;
  /** The leader or a candidate, followed by the voters that could store its writes. */
  majority: string[];
  notes: [text: string, remedy: string][];
}

export interface Message {
  kind: "snapshot" | "change";
  format: number;
  beat: number;
  at_ms: number;
  node: string;
  nodes: Record<string, Partial<Node> | null>;
  events: ClusterEvent[];
  /** The last minutes of all nodes; sent when a page connects, and after a node has caught up. */
  series?: Series[];
  /** Null until the nodes have reported. A node of 0.7.0 sends none. */
  verdict?: Verdict | null;
}

export interface Agreement {
  index: number;
  nodes: string[];
}

export interface Cluster {
  /** The node that sends the feed. */
  via: string;
  /** Its clock at the last message. */
  at_ms: number;
  nodes: Node[];
  verdict: Message["verdict"];
  /** Oldest first, of all nodes, kept across reconnections. */
  events: ClusterEvent[];
  /** The latest log index at which several nodes reported the same state hash. */
  agreement: Agreement | null;
  hashes: Map<string, string[]>;
}

export const EMPTY: Cluster = {
  via: "",
  at_ms: 0,
  nodes: [],
  verdict: null,
  events: [],
  agreement: null,
  hashes: new Map(),
};

export function isAlive(node: Node): boolean {
  return node.known && (node.reach === "self" || node.reach === "answers");
}

/** Whether a node is connected, and its first report is not overdue yet. */
export function isAwaited(node: Node): boolean {
  return !node.known && node.reach === "asked";
}

/** Return the cluster after a message. */
export function take(cluster: Cluster, message: Message): Cluster {
  const before = message.kind === "snapshot" ? [] : cluster.nodes;
  const byId = new Map(before.map((node) => [node.id, node]));
  for (const [id, change] of Object.entries(message.nodes)) {
    if (change === null) byId.delete(id);
    else byId.set(id, { ...(byId.get(id) ?? {}), ...change } as Node);
  }
  const nodes = [...byId.values()].sort((a, b) =>
    a.id.localeCompare(b.id, "en", { numeric: true }),
  );
  const { agreement, hashes } = compareData(cluster, nodes);
  return {
    via: message.node,
    at_ms: message.at_ms,
    nodes,
    verdict: message.verdict,
    events: addEvents(cluster.events, message.events),
    agreement,
    hashes,
  };
}

function addEvents(known: ClusterEvent[], incoming: ClusterEvent[]): ClusterEvent[] {
  if (incoming.length === 0) return known;
  const ids = new Set(known.map((one) => one.id));
  const fresh = incoming.filter((one) => !ids.has(one.id));
  if (fresh.length === 0) return known;
  return [...known, ...fresh].sort((a, b) => a.at_ms - b.at_ms).slice(-EVENTS_MAX);
}

/** Nodes apply at their own pace, so hashes are compared at equal applied indexes. */
function compareData(cluster: Cluster, nodes: Node[]): Pick<Cluster, "agreement" | "hashes"> {
  const hashes = new Map(cluster.hashes);
  let agreement = cluster.agreement;
  for (const node of nodes) {
    if (!isAlive(node) || !node.state_hash) continue;
    const place = `${node.applied_index} ${node.state_hash}`;
    const there = hashes.get(place) ?? [];
    if (there.includes(node.id)) continue;
    const seen = [...there, node.id];
    hashes.set(place, seen);
    if (seen.length > 1 && node.applied_index >= (agreement?.index ?? 0)) {
      agreement = { index: node.applied_index, nodes: seen };
    }
  }
  for (const place of hashes.keys()) {
    if (hashes.size <= HASHES_MAX) break;
    hashes.delete(place);
  }
  return { agreement, hashes };
}

export interface DataMatch extends Agreement {
  /** Responding nodes with data that are not known to match. */
  others: string[];
}

/**
 * Return the largest group of responding nodes with the same data, and an index up to which all of
 * them were compared. Under load, nodes are rarely seen at the same index, so this also uses the
 * comparisons that they make among themselves.
 */
export function dataMatchOf(cluster: Cluster): DataMatch {
  const holders = cluster.nodes.filter(
    (node) => isAlive(node) && memberRoleOf(cluster, node.id) !== "witness",
  );
  const ids = holders.map((node) => node.id);
  const { index = 0, nodes: seen = [] } = cluster.agreement ?? {};
  const agreements: Agreement[] = [
    { index, nodes: seen },
    ...holders.flatMap((node) =>
      node.peers.map((peer) => ({ index: peer.same_hash_index, nodes: [node.id, peer.id] })),
    ),
  ];
  const differing = differingNodes(cluster);
  const known = agreements
    .map((one) => ({ ...one, nodes: one.nodes.filter((id) => ids.includes(id) && !differing.includes(id)) }))
    .filter((one) => one.index > 0 && one.nodes.length > 1)
    .sort((a, b) => b.index - a.index);
  // Join groups, newest comparison first: the one that completes a group is its oldest.
  let groups: Agreement[] = [];
  for (const one of known) {
    const touched = groups.filter((group) => group.nodes.some((id) => one.nodes.includes(id)));
    const nodes = ids.filter((id) => [one, ...touched].some((group) => group.nodes.includes(id)));
    if (touched[0]?.nodes.length === nodes.length) continue;
    groups = [...groups.filter((group) => !touched.includes(group)), { index: one.index, nodes }];
  }
  const best = groups.sort((a, b) => b.nodes.length - a.nodes.length)[0] ?? { index: 0, nodes: [] };
  return { ...best, others: ids.filter((id) => !best.nodes.includes(id)) };
}

/** Nodes whose data was found to differ, and that have not been restarted since. */
export function differingNodes(cluster: Cluster): string[] {
  const found = new Set<string>();
  for (const event of cluster.events) {
    if (event.name === "state_differs") found.add(String(event.fields.peer));
    if (event.name === "state_diverged") found.add(event.node);
    if (event.name === "started") found.delete(event.node);
  }
  return [...found];
}

/** Return the members, according to the most up-to-date node. */
export function membersOf(cluster: Cluster): MemberReport[] {
  const reporters = cluster.nodes.filter(isAlive);
  reporters.sort((a, b) => b.term - a.term || b.commit_index - a.commit_index);
  return reporters[0]?.members ?? [];
}

/** Return a member's role: voter, learner, observer or witness. */
export function memberRoleOf(cluster: Cluster, id: string): string {
  return membersOf(cluster).find((one) => one.id === id)?.role ?? "voter";
}

/** Return a voter's Raft role, and the member's role for any other node. */
export function shownRoleOf(cluster: Cluster, node: Node): string {
  const role = memberRoleOf(cluster, node.id);
  return role === "voter" ? node.role : role;
}

/** Return the most up-to-date responding node that holds data, preferably the leader. */
export function dataReporterOf(cluster: Cluster): Node | undefined {
  const leader = leaderOf(cluster);
  return cluster.nodes
    .filter((node) => isAlive(node) && memberRoleOf(cluster, node.id) !== "witness")
    .sort((a, b) => Number(b === leader) - Number(a === leader) || b.applied_index - a.applied_index)[0];
}

/** Return the cache rules, with the reads of all responding nodes added up. */
export function cachesOf(cluster: Cluster): CacheReport[] {
  const reports = cluster.nodes.filter(isAlive).flatMap((node) => node.caches);
  return (dataReporterOf(cluster)?.caches ?? []).map((rule) => {
    const same = reports.filter((one) => one.db === rule.db && one.prefix === rule.prefix);
    const total = (field: "hits" | "misses") => same.reduce((sum, one) => sum + one[field], 0);
    return { ...rule, hits: total("hits"), misses: total("misses") };
  });
}

/** Return the responding node that reports itself as leader in the highest term. */
export function leaderOf(cluster: Cluster): Node | null {
  const leaders = cluster.nodes.filter((node) => isAlive(node) && node.role === "leader");
  leaders.sort((a, b) => b.term - a.term);
  return leaders[0] ?? null;
}

/** Return the leader's id, even if only its followers report it; empty if there is none. */
export function leaderNameOf(cluster: Cluster): string {
  const leader = leaderOf(cluster);
  if (leader !== null) return leader.id;
  const reporters = cluster.nodes.filter(isAlive).sort((a, b) => b.term - a.term);
  const named = cluster.nodes.find((node) => node.id === reporters[0]?.leader);
  return named !== undefined && isAwaited(named) ? named.id : "";
}

/** Return when the leader's term began, if that event is still known. */
export function leadsSince(cluster: Cluster, leader: Node): number | null {
  const first = cluster.events.find(
    (event) =>
      event.name === "leader_changed" &&
      event.fields.leader === leader.id &&
      event.fields.term === leader.term,
  );
  return first?.at_ms ?? null;
}

/** Return when a node became unreachable; 0 if it is reachable or the time is unknown. */
export function lostAt(cluster: Cluster, node: Node): number {
  if (isAlive(node) || node.reach === "asked") return 0;
  const down = cluster.events.findLast(
    (event) => event.name === "peer_link_down" && event.fields.node === node.id,
  );
  return node.heard_ms || (node.reach === "down" && down?.at_ms) || 0;
}

/** Return the number of committed entries that a node has not applied yet. */
export function lagOf(cluster: Cluster, node: Node): number {
  const committed = Math.max(0, ...cluster.nodes.filter(isAlive).map((one) => one.commit_index));
  return Math.max(0, committed - node.applied_index);
}

/** The lowest age in seconds that a responding node reports, since others may lag; -1 for none, null if unknown. */
export function leastAge(cluster: Cluster, field: "backup_age_s" | "archive_lag_s"): number | null {
  const reported = cluster.nodes.filter(isAlive).map((node) => node[field]);
  const ages = reported.filter((age) => age >= 0);
  return ages.length > 0 ? Math.min(...ages) : (reported[0] ?? null);
}
