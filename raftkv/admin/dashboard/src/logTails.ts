// The newest entries of all logs, put side by side by their index. Pure.

import { type Cluster, type Node, isAlive } from "./cluster";

// The stages of an entry on one node, in order.
export type Stage = "received" | "durable" | "committed" | "applied";

// Kinds of entries, as raftkv/engine/ready.py numbers them.
const NOOP = 1;
const MEMBERS = 4;

export interface Entry {
  index: number;
  term: number;
  stage: Stage;
  /** Description of its content. */
  content: string;
  /** Another node has a different entry at this index; one of them will be overwritten. */
  isDisputed: boolean;
}

export interface Tail {
  node: Node;
  /** One for each index; null if the node has no such entry or no longer reports it. */
  entries: (Entry | null)[];
  /** Entries that it lacks before the first one shown. */
  missing: number;
}

export interface Tails {
  indexes: number[];
  tails: Tail[];
}

/** Return the last entries up to the end of the longest log. */
export function tailsOf(cluster: Cluster, width: number): Tails {
  const nodes = cluster.nodes.filter((node) => isAlive(node));
  const last = Math.max(0, ...nodes.map((node) => node.last_index));
  const first = Math.max(1, last - width + 1);
  const indexes = Array.from({ length: Math.max(0, last - first + 1) }, (_, place) => first + place);
  const terms = new Map<number, Set<number>>();
  for (const node of nodes) {
    for (const [place, [term]] of node.tail.entries()) {
      const index = node.tail_index + place;
      terms.set(index, (terms.get(index) ?? new Set()).add(term));
    }
  }
  const tails = nodes.map((node) => ({
    node,
    entries: indexes.map((index) => entryAt(node, index, (terms.get(index)?.size ?? 0) > 1)),
    missing: Math.max(0, first - 1 - node.last_index),
  }));
  return { indexes, tails };
}

function entryAt(node: Node, index: number, isDisputed: boolean): Entry | null {
  const found = node.tail[index - node.tail_index];
  if (found === undefined) return null;
  const [term, kind, size] = found;
  return { index, term, stage: stageOf(node, index), content: contentOf(kind, size), isDisputed };
}

function stageOf(node: Node, index: number): Stage {
  if (index <= node.applied_index) return "applied";
  if (index <= node.commit_index) return "committed";
  if (index <= node.durable_index) return "durable";
  return "received";
}

function contentOf(kind: number, size: number): string {
  if (kind === NOOP) return "the first entry of a new leader";
  if (kind === MEMBERS) return "a membership change";
  return `${size} bytes of commands`;
}
