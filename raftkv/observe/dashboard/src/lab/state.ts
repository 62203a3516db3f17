// The lab as its page knows it: the cluster, and what is done to it. Pure: the fields are
// those of raftkv/lab/page_state.py and raftkv/lab/narration.py.

import type { Message } from "../cluster";
import { type Live, START, advance } from "../live";

export interface Sentence {
  number: number;
  at_ms: number;
  kind: string;
  text: string;
  /** Why, or what it cost; may be empty. */
  why: string;
}

export interface Promised {
  promise: string;
  /** Empty if it was kept. */
  problems: string[];
}

export type Mode = "starting" | "free" | "scenario" | "held" | "judging" | "failed" | "ended";

export interface Lab {
  mode: Mode;
  failure: string;
  /** Directions in which nothing gets through: who sends, who hears. */
  cut: [string, string][];
  slow: [string, string][];
  /** running, starting, down or frozen, by node. */
  states: Record<string, string>;
  /** Nodes without space on their disks, and with wrong clocks. */
  full: string[];
  wrong: string[];
  /** What was broken by hand: a kind and a node, or `cable` and both nodes. */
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
  /** The newest one, and the one that comes next; may be empty. */
  scenario: string;
  following: string;
  verdict: Promised[];
  /** The oldest first. */
  story: Sentence[];
}

export interface LabMessage extends Message {
  lab: Partial<Omit<Lab, "story">> & { story: News };
}

/** The end of the story, from a number on. */
interface News {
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
  verdict: [],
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
  const lab = { ...before, ...news, story: addNews(before.story, news.story) };
  return { ...advance(live, message), lab };
}

/** A sentence comes again when its reason is told, and goes when another one says it better. */
function addNews(known: Sentence[], { from, told }: News): Sentence[] {
  if (told.length === 0 && (known[known.length - 1]?.number ?? 0) < from) return known;
  return [...known.filter((one) => one.number < from), ...told];
}

/** Whether something is broken now, by hand or by a scenario. */
export function isHurt(lab: Lab): boolean {
  const isDown = Object.values(lab.states).some((state) => state !== "running");
  return isDown || [lab.cut, lab.slow, lab.full, lab.wrong].some((broken) => broken.length > 0);
}

/** How the cable between two nodes is. */
export type Cable = "whole" | "slow" | "cut" | "one-way";

export function cableBetween(lab: Lab, one: string, other: string): Cable {
  const isOn = ([source, target]: [string, string]) =>
    (source === one && target === other) || (source === other && target === one);
  const cut = lab.cut.filter(isOn).length;
  if (cut > 0) return cut === 2 ? "cut" : "one-way";
  return lab.slow.some(isOn) ? "slow" : "whole";
}
