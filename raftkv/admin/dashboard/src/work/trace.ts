// Describes the steps in a reply to RAFT TRACE LAST. Pure.

import { count, plural } from "../format";
import type { Reply } from "./resp";
import { itemsOf, numberOf, textOf } from "./text";

export interface Step {
  name: string;
  meaning: string;
  /** Start and end of the step, measured from the request's first byte. */
  from_us: number;
  at_us: number;
}

const MEANINGS: Record<string, (node: string, detail: string) => string> = {
  parsed: (node) => `${node} parsed the request`,
  held: () => "waiting for a leader",
  forwarded: (node, leader) => `${node} forwarded it to the leader, ${leader}`,
  batched: (_, size) => `added to a batch of ${plural(Number(size), "command", "commands")}`,
  written: (_, index) => `the batch is entry ${count(Number(index))} of the log`,
  synced: (node) => `${node} synced it to disk`,
  acknowledged: (_, peer) => `${peer} acknowledged the entry`,
  committed: () => "a majority stored it",
  applied: (node) => `${node} executed it`,
  asked: (node) => `${node} asked its peers to confirm its leadership`,
  confirmed: () => "a majority confirmed, so its data is current",
  replied: () => "the reply was sent",
};

/** Return the steps of a trace. Unknown steps, from newer versions, show their raw detail. */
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
