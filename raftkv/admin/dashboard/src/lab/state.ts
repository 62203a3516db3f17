// The page's model of the lab: the cluster and the active faults. Pure: the fields are
// those of raftkv/lab/page_state.py and raftkv/lab/narration.py.

import type { Message } from "../cluster";
import { type Live, START, advance } from "../live";

export interface Sentence {
  number: number;
  at_ms: number;
  kind: string;
  text: string;
  /** Explanation or measurements; may be empty. */
  why: string;
}

export interface CheckResult {
  promise: string;
  /** Empty if the check passed. */
  problems: string[];
}

export type Mode = "starting" | "free" | "scenario" | "held" | "judging" | "failed" | "ended";

export interface Lab {
  mode: Mode;
  failure: string;
  /** Blocked directions, as [sender, receiver]. */
  cut: [string, string][];
  slow: [string, string][];
  /** running, starting, down or frozen, by node. */
  states: Record<string, string>;
  /** Nodes with a full disk, and nodes with a shifted clock. */
  full: string[];
  wrong: string[];
  /** Manual faults: a kind and a node, or `cable` and both nodes. */
  held: string[][];
  acknowledged: number;
  refused: number;
  unknown: number;
  /** Whether there is room to record more. */
  recorded: boolean;
  /** Writes acknowledged in each quarter of a second, the newest last. */
  pulse: number[];
  /** How long no write has been acknowledged, if that is longer than usual. */
  silent_ms: number;
  scenarios: [name: string, title: string][];
  /** The latest scenario and the next one; may be empty. */
  scenario: string;
  following: string;
  checks: CheckResult[];
  /** The oldest first. */
  story: Sentence[];
}

export interface LabMessage extends Message {
  lab: Partial<Omit<Lab, "story">> & { story: NarrationUpdate };
}

/** The narration events from number `from` onward. */
interface NarrationUpdate {
  from: number;
  told: Sentence[];
}

export interface LabLive extends Live {
  lab: Lab;
}

const NOTHING: Lab = {
  mode: "starting",
  failure: "",
  cut: [],
  slow: [],
  states: {},
  full: [],
  wrong: [],
  held: [],
  acknowledged: 0,
  refused: 0,
  unknown: 0,
  recorded: true,
  pulse: [],
  silent_ms: 0,
  scenarios: [],
  scenario: "",
  following: "",
  checks: [],
  story: [],
};

export const LAB_START: LabLive = { ...START, lab: NOTHING };

/** Return the lab after a message. */
export function advanceLab(known: LabLive, message: Message): LabLive {
  const news = (message as LabMessage).lab;
  const isSnapshot = message.kind === "snapshot";
  // Another lab may have begun at the same address.
  const isOther = isSnapshot && known.lab.story[0]?.at_ms !== news.story.told[0]?.at_ms;
  const live = isOther ? LAB_START : known;
  const before = isSnapshot ? NOTHING : live.lab;
  const lab = { ...before, ...news, story: applyUpdate(before.story, news.story) };
  return { ...advance(live, message), lab };
}

/** An event is resent when it gets an explanation, and dropped when a later one supersedes it. */
function applyUpdate(known: Sentence[], { from, told }: NarrationUpdate): Sentence[] {
  if (told.length === 0 && (known[known.length - 1]?.number ?? 0) < from) return known;
  return [...known.filter((one) => one.number < from), ...told];
}

/** State of the link between two nodes. */
export type LinkState = "whole" | "slow" | "cut" | "one-way";

export function linkBetween(lab: Lab, one: string, other: string): LinkState {
  const isOn = ([source, target]: [string, string]) =>
    (source === one && target === other) || (source === other && target === one);
  const cut = lab.cut.filter(isOn).length;
  if (cut > 0) return cut === 2 ? "cut" : "one-way";
  return lab.slow.some(isOn) ? "slow" : "whole";
}
