// Keeps one WebSocket open to any node that responds. Owns the sockets and timers; does not
// interpret the feed.

import { FORMAT, type Message } from "./cluster";
import type { Credentials } from "./login";
import { isOwnCluster } from "./pin";

// A node sends four messages per second; drop the connection after this much silence.
const SILENCE_MS = 2500;
const CONNECT_MS = 2500;
// A failover to another node within this time is not reported as a lost connection.
const LOSS_MS = 1000;
const PAUSES_MS = [0, 200, 500, 1000, 2000];
const LOGIN_MS = 20_000;
const NEXT_LOGIN_MS = 1000;

export interface Events {
  /** `login`: the credentials that the feed was opened with, if it needed any. */
  message(message: Message, login: Credentials | null): void;
  /** The feed now comes from this `host:port`. */
  moved(address: string): void;
  /** The node requires a login; `reason` says why the last attempt failed. */
  login(reason: string): void;
  /** The user's credentials were sent. */
  checking(): void;
  /** No node has been connected for a second. */
  lost(): void;
  /** The page cannot follow this node until it is reloaded. */
  outdated(reason: string): void;
}

/** Sent instead of the feed while the node requires a login. */
interface LoginMessage {
  login: "needed" | "refused";
  /** A node of 0.7.0 sends none. */
  cluster_id?: string;
  reason?: string;
  /** The credentials cannot be checked right now; try again. */
  passing?: boolean;
}

export class Connection {
  private socket: WebSocket | null = null;
  private candidates: WebSocket[] = [];
  private addresses: string[];
  private failures = 0;
  private timer = 0;
  private lossTimer = 0;
  private isAsked = false;
  private hasSentCredentials = false;
  private credentials: Credentials | null = null;
  /** Why the last credentials were rejected; still shown after a reconnection. */
  private refusal = "";

  constructor(
    private readonly own: string,
    private readonly isSecure: boolean,
    private readonly events: Events,
  ) {
    this.addresses = [own];
    this.connect();
  }

  /** Set the addresses to fail over to. */
  setAddresses(addresses: string[]): void {
    // A page served over HTTPS cannot open unencrypted connections.
    if (!this.isSecure) this.addresses = [...new Set([this.own, ...addresses])];
  }

  /** Set the credentials for nodes that require a login; null logs out. */
  identify(credentials: Credentials | null): void {
    if (credentials === this.credentials) return;
    this.credentials = credentials;
    this.refusal = "";
    if (credentials === null) {
      // Hide what the login gave access to, without waiting for a node.
      if (this.hasSentCredentials) this.events.login("");
      this.hasSentCredentials = false;
      this.resetLoss();
      this.retry();
    } else if (this.isAsked) {
      this.events.checking();
      this.sendCredentials(credentials);
    }
  }

  /** Close all sockets and stop reconnecting. */
  close(): void {
    window.clearTimeout(this.timer);
    window.clearTimeout(this.lossTimer);
    this.dropAll();
  }

  /** Connect to all known nodes at once, and keep the first that sends a message. */
  private connect(): void {
    const scheme = this.isSecure ? "wss" : "ws";
    const sockets = this.addresses.map((address) => {
      const socket = new WebSocket(`${scheme}://${address}/api/live`);
      socket.onmessage = (event) => this.receive(socket, address, String(event.data));
      socket.onclose = () => this.closed(socket);
      return socket;
    });
    this.candidates = sockets;
    this.watch(CONNECT_MS);
  }

  private receive(socket: WebSocket, address: string, text: string): void {
    const message = JSON.parse(text) as Message | LoginMessage;
    // A node that has joined no cluster may be anybody's, so it must not get the password.
    if ("login" in message && message.cluster_id === "" && !isOwnCluster("")) {
      drop(socket);
      this.closed(socket);
      return;
    }
    if (this.socket === null) {
      this.socket = socket;
      this.failures = 0;
      for (const other of this.candidates) if (other !== socket) drop(other);
      this.candidates = [];
      this.events.moved(address);
    }
    this.resetLoss();
    const id = "login" in message ? message.cluster_id : message.nodes?.[message.node]?.cluster_id;
    if (id && !isOwnCluster(id)) {
      this.close();
      this.events.outdated("Another cluster now answers at this page's address.");
      return;
    }
    if ("login" in message) {
      this.asked(message);
      return;
    }
    this.isAsked = false;
    this.watch(SILENCE_MS);
    if (message.format !== FORMAT) this.events.outdated("The cluster was upgraded since this page was opened.");
    else this.events.message(message, this.hasSentCredentials ? this.credentials : null);
  }

  private asked(message: LoginMessage): void {
    this.isAsked = true;
    // No timeout while the user types.
    window.clearTimeout(this.timer);
    if (message.login === "needed" && this.credentials !== null) {
      this.sendCredentials(this.credentials);
    } else if (message.passing) {
      this.events.login(`${message.reason ?? ""} Trying again …`);
      this.watch(NEXT_LOGIN_MS);
    } else {
      // A wrong password is not tried again.
      this.credentials = null;
      this.refusal = message.reason ?? this.refusal;
      this.events.login(this.refusal);
    }
  }

  private sendCredentials(credentials: Credentials): void {
    this.socket?.send(JSON.stringify(credentials));
    this.hasSentCredentials = true;
    // The node delays its reply after failed logins.
    window.clearTimeout(this.timer);
    this.timer = window.setTimeout(() => {
      this.events.login("The node did not answer the login. Trying again …");
      this.retry();
    }, LOGIN_MS);
  }

  private closed(socket: WebSocket): void {
    if (socket === this.socket) {
      this.socket = null;
      this.retry();
      return;
    }
    this.candidates = this.candidates.filter((other) => other !== socket);
    if (this.socket === null && this.candidates.length === 0) this.retry();
  }

  private watch(ms: number): void {
    window.clearTimeout(this.timer);
    this.timer = window.setTimeout(() => this.retry(), ms);
  }

  private retry(): void {
    window.clearTimeout(this.timer);
    this.dropAll();
    this.lossTimer ||= window.setTimeout(() => this.events.lost(), LOSS_MS);
    const pause = PAUSES_MS[Math.min(this.failures, PAUSES_MS.length - 1)] ?? 0;
    this.failures += 1;
    this.timer = window.setTimeout(() => this.connect(), pause);
  }

  private resetLoss(): void {
    window.clearTimeout(this.lossTimer);
    this.lossTimer = 0;
  }

  private dropAll(): void {
    for (const socket of [this.socket, ...this.candidates]) if (socket !== null) drop(socket);
    this.socket = null;
    this.candidates = [];
    this.isAsked = false;
  }
}

function drop(socket: WebSocket): void {
  socket.onmessage = null;
  socket.onclose = null;
  socket.close();
}
