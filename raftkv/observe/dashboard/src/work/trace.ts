// The reply to RAFT TRACE LAST, in words. Pure.

import { count, plural } from "../format";
import type { Reply } from "./resp";
import { itemsOf, numberOf, textOf } from "./text";

export interface Step {
  name: string;
  meaning: string;
  /** When the step before it ended, and when it did, since the first byte. */
  from_us: number;
  at_us: number;
}

const MEANINGS: Record<string, (node: string, detail: string) => string> = {
  parsed: (node) => `${node} has read the request`,
  held: () => "it waits for a leader",
  forwarded: (node, leader) => `${node} asks the leader, ${leader}`,
  batched: (_, size) => `it is in a batch of ${plural(Number(size), "command", "commands")}`,
  written: (_, index) => `the batch is entry ${count(Number(index))} of the log`,
  synced: (node) => `it is on the disk of ${node}`,
  acknowledged: (_, peer) => `${peer} says that it has the entry`,
  committed: () => "a majority has it",
  applied: (node) => `${node} has carried it out`,
  asked: (node) => `${node} asks the others whether it still leads`,
  confirmed: () => "a majority says yes, so its data is current",
  replied: () => "the reply has left",
};

/** Return the steps that a node has told; those of a later version keep their names. */
export function stepsOf(reply: Reply, node: string): Step[] {
  const steps: Step[] = [];
  for (const item of itemsOf(reply)) {
    const [name, at, detail] = itemsOf(item);
    steps.push({
      name: textOf(name),
      meaning: MEANINGS[textOf(name)]?.(node, textOf(detail)) ?? textOf(detail),
      from_us: steps[steps.length - 1]?.at_us ?? 0,
      at_us: numberOf(at),
    });
  }
  return steps;
}
