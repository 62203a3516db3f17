// Scans keys a page at a time, pausing in between to leave the node time for other clients.

import { useEffect, useReducer, useRef, useState } from "react";

import { type Channel, Failure } from "./channel";
import { searchOf } from "./search";
import { type Binary, binaryOf, bytesOf, itemsOf, numberOf, rawOf, textOf } from "./text";
import { type Group, add, newGroup } from "./tree";

const PAGE = 1000;
// Keys that are listed without being asked for.
const FIRST = 10_000;
export const KEYS_MAX = 100_000;
const TYPING_MS = 250;
// Up to this many keys are rescanned when the key count changes.
const FEW = 5000;
const NOTICE_MS = 500;
const AGAIN_MS = 1000;

export interface Keys {
  root: Group;
  /** Number of keys scanned, whether they match or not. */
  looked: number;
  /** Total number of keys. */
  total: number;
  isLooking: boolean;
  /** Whether the scan is complete. */
  isAll: boolean;
  problem: string;
  /** The keys that the search names exactly, and that were not found. */
  absent: Binary[];
  /** Continue the scan up to `KEYS_MAX` keys. */
  more(): void;
  /** Start a new scan. */
  refresh(): void;
  stop(): void;
}

interface Walk {
  /** The key count when the scan began. */
  count: number;
  search: string;
  root: Group;
  seen: Set<string>;
  cursor: string;
  looked: number;
  total: number;
  wanted: number;
  isLooking: boolean;
  isAll: boolean;
  problem: string;
}

function begin(count: number, search: string): Walk {
  return {
    count,
    search,
    root: newGroup(),
    seen: new Set(),
    cursor: "0",
    looked: 0,
    total: 0,
    wanted: FIRST,
    isLooking: true,
    isAll: false,
    problem: "",
  };
}

/** `count`: of the database's keys, or of all keys if the user may not ask for that. */
export function useKeys(channel: Channel, search: string, count: number): Keys {
  const [, draw] = useReducer((count: number) => count + 1, 0);
  const shown = useRef<Walk>(begin(count, ""));
  const resume = useRef<() => void>(() => undefined);
  const { generation } = channel;
  const [round, setRound] = useState(0);
  const newest = useRef(count);
  newest.current = count;

  useEffect(() => {
    const timer = window.setInterval(() => {
      const { isAll, count: before } = shown.current;
      if (isAll && before !== newest.current && newest.current <= FEW) setRound((one) => one + 1);
    }, NOTICE_MS);
    return () => window.clearInterval(timer);
  }, []);

  useEffect(() => {
    const walk = begin(newest.current, search);
    let isOver = false;
    let timer = 0;
    const look = async () => {
      walk.isLooking = true;
      walk.problem = "";
      try {
        while (!isOver && walk.isLooking && !walk.isAll && walk.root.count < walk.wanted) {
          const began = performance.now();
          await step(channel, search, walk);
          if (isOver) return;
          const rest = performance.now() - began;
          shown.current = walk;
          draw();
          await new Promise((wake) => window.setTimeout(wake, rest));
        }
      } catch (error) {
        if (isOver) return;
        walk.problem = error instanceof Failure ? `${error.message}.` : String(error);
        const before = shown.current;
        if (walk.looked === 0 && before.search === search) {
          // Keep the previous result until there is a new one.
          walk.root = before.root;
          walk.seen = before.seen;
        }
        shown.current = walk;
        if (error instanceof Failure && error.isTransient) {
          timer = window.setTimeout(() => void look(), AGAIN_MS);
        }
      }
      walk.isLooking = false;
      if (!isOver) draw();
    };
    resume.current = () => {
      if (!walk.isLooking) void look();
    };
    timer = window.setTimeout(
      () => void look(),
      search && channel.state.phase === "open" ? TYPING_MS : 0,
    );
    return () => {
      isOver = true;
      window.clearTimeout(timer);
    };
  }, [channel, generation, search, round]);

  const walk = shown.current;
  return {
    ...walk,
    absent: search && walk.search === search ? searchOf(search).names.filter((name) => !walk.seen.has(name)) : [],
    more: () => {
      walk.wanted = KEYS_MAX;
      resume.current();
      draw();
    },
    refresh: () => setRound((one) => one + 1),
    stop: () => {
      walk.isLooking = false;
    },
  };
}

async function step(channel: Channel, search: string, walk: Walk): Promise<void> {
  const { pattern, names } = searchOf(search);
  // Look up the exact names too, so that they appear before the scan reaches them.
  const exact = search && walk.cursor === "0" ? names : [];
  const [page, total, ...counts] = await Promise.all([
    channel.ask("SCAN", walk.cursor, ...(search ? ["MATCH", bytesOf(pattern)] : []), "COUNT", PAGE),
    channel.ask("DBSIZE"),
    // The user may have no permission for a key of that name.
    ...exact.map((name) => channel.request(["EXISTS", bytesOf(name)])),
  ]);
  const [cursor, scanned] = itemsOf(page);
  const found = [
    ...exact.filter((_, place) => numberOf(counts[place]) === 1),
    ...itemsOf(scanned).map((name) => binaryOf(rawOf(name))),
  ];
  for (const key of found) {
    if (walk.seen.has(key)) continue;
    walk.seen.add(key);
    add(walk.root, key);
  }
  walk.cursor = textOf(cursor);
  walk.total = numberOf(total);
  walk.looked += PAGE;
  walk.isAll = walk.cursor === "0";
}
