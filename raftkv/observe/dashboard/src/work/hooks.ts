// Connections and what is read over them, as React hooks.

import { useCallback, useEffect, useReducer, useRef, useState } from "react";

import type { Credentials } from "../login";
import { Channel, Failure } from "./channel";

// A key that changes all the time is read so often at most.
const GAP_MS = 200;
// A read that failed because the cluster was busy with itself is tried again.
const AGAIN_MS = 1000;

export function urlOf(address: string): string {
  const scheme = window.location.protocol === "https:" ? "wss" : "ws";
  return `${scheme}://${address}/api/client`;
}

/** Return a connection to the node at an address, renewed when it is lost or has a new purpose. */
export function useChannel(
  address: string,
  credentials: Credentials | null,
  database = 0,
  purpose = "",
): Channel | null {
  const [, changed] = useReducer((count: number) => count + 1, 0);
  const [channel, setChannel] = useState<Channel | null>(null);
  useEffect(() => {
    if (!address) return undefined;
    const own = new Channel(urlOf(address), credentials, changed, database);
    setChannel(own);
    return () => own.close();
  }, [address, credentials, database, purpose]);
  return channel;
}

export interface Asked<Answer> {
  /** The newest answer; null before there is one. */
  answer: Answer | null;
  /** Why there is no newer one; empty where there is. */
  problem: string;
  again(): void;
}

/**
 * Keep an answer up to date: it is read anew when `about` or the connection is another, and on
 * demand. One read at a time. Answers to another question are never shown.
 */
export function useAsked<Answer>(
  channel: Channel,
  about: string,
  read: (channel: Channel) => Promise<Answer>,
): Asked<Answer> {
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
            if (error instanceof Failure && error.isPassing)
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
