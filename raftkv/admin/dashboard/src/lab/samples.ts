// Messages of a lab for the tests: three nodes, of which n1 leads, and what the test changes.

import { message, node } from "../samples";
import { type Lab, type LabLive, type LabMessage, LAB_START, type Sentence, advanceLab } from "./state";

const CALM: Partial<Lab> = {
  mode: "free",
  states: { n1: "running", n2: "running", n3: "running" },
  pulse: [10, 10, 10, 10],
};

export function labMessage(
  changes: Partial<Omit<Lab, "story">> = {},
  story: Sentence[] = [],
  at_ms = 60_000,
): LabMessage {
  const nodes = Object.fromEntries(
    ["n1", "n2", "n3"].map((name) => [name, node(name, { reach: "answers" })]),
  );
  return {
    ...message({ kind: "change", nodes, at_ms, node: "lab" }),
    lab: { ...CALM, ...changes, story: { from: story[0]?.number ?? 100, told: story } },
  };
}

export function live(changes: Partial<Omit<Lab, "story">> = {}): LabLive {
  return advanceLab(LAB_START, labMessage(changes));
}

export function sentence(number: number, text: string, kind = "hurt"): Sentence {
  return { number, at_ms: 1000 * number, kind, text, why: "" };
}

/** Both directions of a link. */
export function both(one: string, other: string): [string, string][] {
  return [
    [one, other],
    [other, one],
  ];
}
