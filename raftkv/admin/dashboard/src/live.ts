// React hooks for the live feed of the cluster.

import { useEffect, useRef, useState } from "react";

import { type Cluster, EMPTY, type Message, take } from "./cluster";
import { Connection } from "./connection";
import { type History, NO_HISTORY, record } from "./chartData";
import type { Credentials, LoginRequest } from "./login";
import { withPast } from "./pastPoints";

export interface Live {
  cluster: Cluster;
  /** False while no node is connected; `cluster` then holds the last known state. */
  isConnected: boolean;
  /** Why the page must be reloaded; empty if it need not. */
  outdated: string;
  /** The node that the page was loaded from, once it is known. */
  home: string;
  /** `host:port` of the admin port that sends the feed; empty until connected. */
  address: string;
  /** Set while the node requires a login. */
  loginRequest: LoginRequest | null;
  /** The credentials that a node has accepted for the feed. */
  login: Credentials | null;
  history: History;
}

const LOST = "The node is not responding. Trying again …";

export const START: Live = {
  cluster: EMPTY,
  isConnected: false,
  outdated: "",
  home: "",
  address: "",
  loginRequest: null,
  login: null,
  history: NO_HISTORY,
};

/** Return the state after a message. */
export function advance<State extends Live>(live: State, message: Message): State {
  const cluster = take(live.cluster, message);
  const history = record(live.history, cluster);
  return {
    ...live,
    cluster,
    isConnected: true,
    home: live.home || message.node,
    loginRequest: null,
    history: message.series ? withPast(history, cluster, message.series) : history,
  };
}

export function useLive(credentials: Credentials | null): Live {
  return useFeed(START, advance, true, credentials);
}

/** Reduce the server's messages into a state. `mayMove` allows failover to another node. */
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
      message: (message, login) => setLive((before) => ({ ...reduce(before, message), login })),
      moved: (address) => setLive((before) => ({ ...before, address })),
      // The next user must not see what the last one was sent.
      login: (reason) => setLive(({ home, address }) => ({ ...start, home, address, loginRequest: { reason } })),
      checking: () =>
        setLive((before) => ({ ...before, loginRequest: before.loginRequest && { reason: "", isChecking: true } })),
      lost: () =>
        setLive((before) => ({ ...before, isConnected: false, loginRequest: before.loginRequest && { reason: LOST } })),
      outdated: (outdated) => setLive((before) => ({ ...before, isConnected: false, outdated })),
    });
    connection.current = own;
    return () => own.close();
  }, [reduce]);

  useEffect(() => connection.current?.identify(credentials), [credentials]);

  const addresses = live.cluster.nodes.map((node) => node.page).filter(Boolean);
  const known = mayMove ? addresses.join(" ") : "";
  useEffect(() => {
    if (known) connection.current?.setAddresses(known.split(" "));
  }, [known]);
  return live;
}
