// React hooks for connections and queries.

import { useCallback, useEffect, useMemo, useReducer, useRef, useState } from "react";

import type { Credentials } from "../login";
import { Channel, Failure } from "./channel";

// Minimum interval between reads of a key that changes constantly.
const GAP_MS = 200;
// Delay before retrying a read after a transient failure.
const AGAIN_MS = 1000;

export function urlOf(address: string): string {
  const scheme = window.location.protocol === "https:" ? "wss" : "ws";
  return `${scheme}://${address}/api/client`;
}

/**
 * Return a connection to the node at an address; null without one. In every render, it has exactly
 * this user and database. It is reopened if it is lost or its purpose changes.
 */
export function useChannel(
  address: string,
  credentials: Credentials | null,
  database?: number,
  purpose = "",
): Channel | null {
  const [, changed] = useReducer((count: number) => count + 1, 0);
  const channel = useMemo(
    () => (address ? new Channel(urlOf(address), credentials, changed, database) : null),
    [address, credentials, database, purpose],
  );
  useEffect(() => {
    channel?.open();
    return () => channel?.close();
  }, [channel]);
  return channel;
}

export interface Query<Answer> {
  /** The latest result; null before the first. */
  answer: Answer | null;
  /** Why the last read failed; empty if it succeeded. */
  problem: string;
  again(): void;
}

/**
 * Run a query again when `about` or the connection changes, and on demand. One read runs at a
 * time. Results for an earlier `about` are never returned.
 */
export function useQuery<Answer>(
  channel: Channel,
  about: string,
  read: (channel: Channel) => Promise<Answer>,
): Query<Answer> {
  const [state, setState] = useState<{ about: string; answer: Answer | null; problem: string }>({
    about,
    answer: null,
    problem: "",
  });
  const newest = useRef(read);
  newest.current = read;
  const wake = useRef<() => void>(() => undefined);
  const { generation } = channel;

  useEffect(() => {
    let isOver = false;
    let isReading = false;
    let isWanted = false;
    let timer = 0;
    const begin = () => {
      if (isOver) return;
      if (isReading) {
        isWanted = true;
        return;
      }
      window.clearTimeout(timer);
      isReading = true;
      isWanted = false;
      newest
        .current(channel)
        .then(
          (answer) => !isOver && setState({ about, answer, problem: "" }),
          (error: unknown) => {
            if (isOver) return;
            const problem = error instanceof Error ? error.message : String(error);
            setState((before) => ({
              about,
              answer: before.about === about ? before.answer : null,
              problem,
            }));
            if (error instanceof Failure && error.isTransient)
              timer = window.setTimeout(begin, AGAIN_MS);
          },
        )
        .finally(() => {
          window.setTimeout(() => {
            isReading = false;
            if (isWanted) begin();
          }, GAP_MS);
        });
    };
    wake.current = begin;
    begin();
    return () => {
      isOver = true;
      window.clearTimeout(timer);
    };
  }, [channel, generation, about]);

  const again = useCallback(() => wake.current(), []);
  const isCurrent = state.about === about;
  return {
    answer: isCurrent ? state.answer : null,
    problem: isCurrent ? state.problem : "",
    again,
  };
}

/** Run a query as `useQuery` does, and repeat it at an interval unless it was refused for good. */
export function usePolled<Answer>(
  channel: Channel,
  about: string,
  every_ms: number,
  read: (channel: Channel) => Promise<Answer>,
): Query<Answer> {
  const query = useQuery(channel, about, read);
  const { again, problem } = query;
  useEffect(() => {
    if (problem !== "") return undefined;
    const timer = window.setInterval(again, every_ms);
    return () => window.clearInterval(timer);
  }, [again, problem, every_ms]);
  return query;
}
