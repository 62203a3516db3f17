// The timeline: node events (raftkv/observe/event_log.py) as sentences. An event that several
// nodes report is shown once. Pure.

import type { Cluster, ClusterEvent, Node } from "./cluster";
import { bytes, count, exactDuration, list, plural } from "./format";

export type Kind = "election" | "node" | "member" | "snapshot" | "fault";

export interface Sentence {
  key: string;
  at_ms: number;
  kind: Kind;
  text: string;
}

// Nodes report the same event at slightly different times.
const TOGETHER_MS = 3000;

/** Return why a node became the leader, as a clause; empty if unknown. */
export function reasonFor(cluster: Cluster, election: ClusterEvent): string {
  const before = cluster.events.findLast(
    (event) =>
      event.name === "leader_changed" &&
      Boolean(event.fields.leader) &&
      Number(event.fields.term) < Number(election.fields.term) &&
      event.at_ms <= election.at_ms,
  )?.fields.leader;
  if (before === undefined) return "";
  const silentMs = Number(election.fields.silent_ms);
  const timeoutMs = cluster.nodes.find((node) => node.id === election.node)?.election_timeout_ms;
  if (before === election.node) return "it had briefly lost contact with the others";
  if (!timeoutMs || !Number.isFinite(silentMs)) return "";
  // Only a transfer elects within the voters' promise, which is at least this long.
  const promiseMs = Math.min(300, Math.floor(timeoutMs / 3));
  if (silentMs < promiseMs) return `${before} transferred leadership to it`;
  return `${before} had been silent for ${exactDuration(silentMs)}`;
}

/** Return the event in which a node says that it became the leader of its term. */
export function electionOf(cluster: Cluster, leader: Node): ClusterEvent | null {
  const found = cluster.events.findLast(
    (event) =>
      event.node === leader.id &&
      event.name === "leader_changed" &&
      event.fields.role === "leader" &&
      event.fields.term === leader.term,
  );
  return found ?? null;
}

/** Return the timeline, newest first. */
export function timeline(cluster: Cluster): Sentence[] {
  const electionIds = electedTerms(cluster.events);
  const sentences: Sentence[] = [];
  for (const group of groups(withoutReplacedLinks(cluster.events))) {
    const first = group[0];
    if (first === undefined) continue;
    const sentence =
      first.name === "leader_changed" ? describeElection(cluster, first, electionIds) : describe(group, first);
    if (sentence === null) continue;
    const [kind, text] = sentence;
    sentences.push({ key: first.id, at_ms: first.at_ms, kind, text });
  }
  return sentences.reverse();
}

type Description = [kind: Kind, text: string] | null;

/** Leave out a link that was replaced by a newer one: the two nodes stayed connected. */
function withoutReplacedLinks(events: ClusterEvent[]): ClusterEvent[] {
  const replaced = new Set<string>();
  return events.filter((event) => {
    if (event.name === "peer_link_up") return !replaced.delete(topicOf(event));
    if (event.name !== "peer_link_down") return true;
    replaced.delete(topicOf(event));
    if (!String(event.fields.reason).startsWith("replaced by a newer link")) return true;
    replaced.add(topicOf(event));
    return false;
  });
}

/** Return what a node's event is about, such as its link to one peer, or its majority. */
function topicOf({ node, name, fields }: ClusterEvent): string {
  return `${node} ${name.split("_")[0]} ${fields.node}`;
}

/** Group the reports of the same event, ordered by the first report of each group. */
function groups(events: ClusterEvent[]): ClusterEvent[][] {
  const found: ClusterEvent[][] = [];
  const open = new Map<string, ClusterEvent[]>();
  const latest = new Map<string, ClusterEvent[]>();
  for (const event of events) {
    const subject = subjectOf(event);
    const group = subject === null ? undefined : open.get(subject);
    const since = group?.[0]?.at_ms ?? 0;
    // Membership changes are lasting: a node that applies one late reports no new event.
    const isLasting = event.name.startsWith("member_");
    // A node's events on one topic keep their order, so that its last word is shown last.
    const isInOrder = () => found.lastIndexOf(group ?? []) > found.lastIndexOf(latest.get(topicOf(event)) ?? []);
    if (group !== undefined && (isLasting || (event.at_ms - since <= TOGETHER_MS && isInOrder()))) {
      group.push(event);
      latest.set(topicOf(event), group);
      continue;
    }
    const fresh = [event];
    found.push(fresh);
    latest.set(topicOf(event), fresh);
    if (subject === null) continue;
    open.set(subject, fresh);
    if (isLasting) {
      for (const other of open.keys()) {
        const sameMember = other.startsWith("member_") && other.endsWith(` ${event.fields.member}`);
        if (sameMember && other !== subject) open.delete(other);
      }
    }
  }
  return found;
}

/** Return the key for grouping an event; null if only one node reports it. */
function subjectOf({ name, fields }: ClusterEvent): string | null {
  if (name.startsWith("member_")) return `${name} ${fields.member}`;
  switch (name) {
    case "peer_link_down":
    case "peer_link_up":
    case "admitted":
    case "majority_lost":
    case "majority_restored":
    case "maxmemory_near":
    case "maxmemory_reached":
    case "maxmemory_left":
    case "maxmemory_cleared":
      return name;
    case "peer_unreachable":
      return `${name} ${fields.node} ${fields.cause}`;
    case "started":
      return `${name} ${fields.version}`;
    case "formats_raised":
      return `${name} ${fields.to}`;
    case "clock_stepped":
      return `${name} ${fields.by_ms}`;
    case "snapshot_taken":
      return `${name} ${fields.index}`;
    default:
      return null;
  }
}

/** Return one election event per term, preferably the leader's own. */
function electedTerms(events: ClusterEvent[]): Set<string> {
  const best = new Map<number, ClusterEvent>();
  for (const event of events) {
    if (event.name !== "leader_changed" || !event.fields.leader) continue;
    const term = Number(event.fields.term);
    const known = best.get(term);
    const isOwn = event.fields.role === "leader";
    if (known === undefined || (isOwn && known.fields.role !== "leader")) best.set(term, event);
  }
  return new Set([...best.values()].map((event) => event.id));
}

function describeElection(cluster: Cluster, event: ClusterEvent, electionIds: Set<string>): Description {
  if (!electionIds.has(event.id)) return null;
  const { leader, term, role } = event.fields;
  const reason = role === "leader" ? reasonFor(cluster, event) : "";
  return ["election", `${leader} became leader of term ${term}${reason && `: ${reason}`}`];
}

function describe(group: ClusterEvent[], event: ClusterEvent): Description {
  const { node, fields } = event;
  const nodes = list([...new Set(group.map((one) => one.node))].sort());
  const peer = fields.peer || fields.node || "a node";
  switch (event.name) {
    case "started":
      return ["node", `${nodes} started, version ${fields.version}`];
    case "formats_raised":
      return ["member", "All nodes are upgraded: the cluster uses the new formats from now on"];
    case "stopping":
      return ["node", `${node} began to shut down`];
    case "peer_link_up":
      return ["node", describeLinks(group, "are connected")];
    case "peer_link_down":
      return ["fault", describeLinks(group, "lost the link between them")];
    case "peer_unreachable":
      return ["fault", `${nodes} could not reach ${peer}: ${fields.cause}`];
    case "majority_lost":
      return ["fault", `${nodes} could not reach a majority`];
    case "majority_restored":
      return ["node", `${nodes} reached a majority again`];
    case "maxmemory_near":
      return ["fault", "The dataset came close to maxmemory"];
    case "maxmemory_reached":
      return ["fault", "The dataset reached maxmemory: writes that add data were refused"];
    case "maxmemory_left":
      return ["node", "The dataset fell below maxmemory: writes were accepted again"];
    case "maxmemory_cleared":
      return ["node", "The dataset was well below maxmemory again"];
    case "memory_near_limit":
      return ["fault", `${node} came close to the memory limit of its process`];
    case "memory_cleared":
      return ["node", `${node} had enough memory again`];
    case "peer_link_refused":
      return ["fault", `${node} and ${peer} could not connect: ${fields.reason}`];
    case "admitted":
      return ["member", `${nodes} joined the cluster with a new disk`];
    case "waiting_to_be_added":
      return ["member", `${node} is waiting to be added to the cluster`];
    case "member_added":
      if (fields.role === "observer") return ["member", `${fields.member} was added as an observer`];
      if (fields.role === "witness") return ["member", `${fields.member} was added as a witness`];
      return ["member", `${fields.member} was added as a learner, which does not vote yet`];
    case "member_promoted":
      if (fields.role === "witness") return ["member", `The witness ${fields.member} has caught up and votes`];
      return ["member", `${fields.member} was promoted to voter`];
    case "member_demoted":
      return ["member", `${fields.member} was demoted to learner`];
    case "member_moved":
      return ["member", `${fields.member} moved to another address`];
    case "member_disk_replaced":
      return ["member", `${fields.member} rejoined with a new disk and counts toward the quorum again`];
    case "member_removed":
      return ["member", `${fields.member} was removed from the cluster`];
    case "disk_full":
      return ["fault", `The disk of ${node} was full`];
    case "disk_space_returned":
      return ["node", `${node} has disk space again`];
    case "snapshot_taken":
      return ["snapshot", `${nodes} took a snapshot at entry ${content(fields)}`];
    case "snapshot_sending":
      return ["snapshot", `${node} is sending ${peer} a snapshot of ${bytes(Number(fields.size))}`];
    case "snapshot_installed":
      return ["snapshot", `${node} installed the leader's snapshot at entry ${content(fields)}`];
    case "snapshot_postponed":
      return ["fault", `${node} postponed a snapshot: ${fields.reason}`];
    case "file_damaged":
      return ["fault", `${node} found damage in ${fields.file}: ${fields.reason}`];
    case "file_repaired":
      return ["node", `${node} replaced ${fields.file}`];
    case "snapshot_refused":
      return ["fault", `${node} rejected a corrupt snapshot from ${peer}`];
    case "snapshot_unverified":
      return ["fault", `${node} took a snapshot that it could not compare with the others`];
    case "state_differs":
      return ["fault", `${node} found that the data on ${peer} differs`];
    case "state_diverged":
      return ["fault", `${node} stopped because its data differs from the majority`];
    case "peer_log_regressed":
      return ["fault", `${peer} lost log entries that it had already stored`];
    case "old_copy_detected":
      return ["fault", `${node} found that its data directory is an old copy, and stopped voting`];
    case "clock_stepped": {
      const by = Number(fields.by_ms);
      return ["node", `${nodes} followed the clocks ${exactDuration(Math.abs(by))} ${by < 0 ? "back" : "forward"}`];
    }
    case "wal_tail_dropped":
      return ["node", `${node} truncated an incomplete write at the end of its log, as after a power loss`];
    case "clock_error":
      return [
        "fault",
        `The clock of ${node} is ${exactDuration(Math.abs(Number(fields.error_ms)))} off the cluster's time`,
      ];
    case "clients_refused":
      return ["fault", `${node} rejected connections: its limit is ${plural(Number(fields.places), "client")}`];
    case "client_too_slow":
      return ["fault", `${node} disconnected a client that did not read its replies`];
    case "subscriber_too_slow":
      return ["fault", `${node} disconnected a subscriber that did not read its messages`];
    default:
      return null;
  }
}

/** Describe links that went up or down together, by the node that they have in common. */
function describeLinks(group: ClusterEvent[], words: string): string {
  const pairs = new Map<string, string[]>();
  for (const event of group) {
    const pair = [event.node, String(event.fields.node)].sort();
    pairs.set(pair.join(" "), pair);
  }
  const ends = [...new Set([...pairs.values()].flat())].sort();
  const reporters = new Set(group.map((event) => event.node));
  const isDown = words.startsWith("lost");
  const hub = ends.find((end) => [...pairs.values()].every((pair) => pair.includes(end)));
  const gone = ends.filter((end) => !reporters.has(end));
  if (isDown && gone.length === 1) {
    return `${list(ends.filter((end) => end !== gone[0]))} lost contact with ${gone[0]}`;
  }
  if (pairs.size > 1 && hub !== undefined) {
    const others = list(ends.filter((end) => end !== hub));
    return isDown ? `${hub} lost its links to ${others}` : `${hub} is connected to ${others}`;
  }
  if (pairs.size > 1) return isDown ? `${list(ends)} lost links to each other` : `${list(ends)} are connected`;
  return `${list(ends)} ${words}`;
}

function content(fields: ClusterEvent["fields"]): string {
  return `${count(Number(fields.index))} with ${plural(Number(fields.keys), "key")}`;
}
