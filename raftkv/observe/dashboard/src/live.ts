// The cluster as a React hook: connects once, and tells where the news come from.

import { useEffect, useRef, useState } from "react";

import { type Cluster, EMPTY, type Message, take } from "./cluster";
import { Connection } from "./connection";
import { type History, NO_HISTORY, record } from "./history";
import type { Credentials, Demand } from "./login";

export interface Live {
  cluster: Cluster;
  /** False while no node tells anything; the cluster is then as it was. */
  isConnected: boolean;
  /** Set once the node speaks another version of the messages than this page. */
  isOutdated: boolean;
  /** The node that the page was loaded from, once it is known. */
  home: string;
  /** `host:port` of the admin port that the news come from; empty before there are any. */
  address: string;
  /** Set while the node tells nothing before the visitor logs in. */
  demand: Demand | null;
  history: History;
}

export const START: Live = {
  cluster: EMPTY,
  isConnected: false,
  isOutdated: false,
  home: "",
  address: "",
  demand: null,
  history: NO_HISTORY,
};

/** Return what the page knows after a message. */
export function advance<State extends Live>(live: State, message: Message): State {
  const cluster = take(live.cluster, message);
  return {
    ...live,
    cluster,
    isConnected: true,
    home: live.home || message.node,
    demand: null,
    history: record(live.history, cluster),
  };
}

export function useLive(credentials: Credentials | null): Live {
  return useFeed(START, advance, true, credentials);
}

/** Keep a state up to date with the messages of the server. `mayMove`: also of another node. */
export function useFeed<State extends Live>(
  start: State,
  reduce: (state: State, message: Message) => State,
  mayMove: boolean,
  credentials: Credentials | null = null,
): State {
  const [live, setLive] = useState(start);
  const connection = useRef<Connection | null>(null);

  useEffect(() => {
    const own = new Connection(window.location.host, window.location.protocol === "https:", {
      message: (message: Message) => setLive((before) => reduce(before, message)),
      moved: (address) => setLive((before) => ({ ...before, address })),
      login: (reason) => setLive((before) => ({ ...before, demand: { reason } })),
      lost: () => setLive((before) => (before.isConnected ? { ...before, isConnected: false } : before)),
      outdated: () => setLive((before) => ({ ...before, isOutdated: true })),
    });
    connection.current = own;
    return () => own.close();
  }, [reduce]);

  useEffect(() => connection.current?.identify(credentials), [credentials]);

  const addresses = live.cluster.nodes.map((node) => node.page).filter(Boolean);
  const known = mayMove ? addresses.join(" ") : "";
  useEffect(() => {
    if (known) connection.current?.know(known.split(" "));
  }, [known]);
  return live;
}
