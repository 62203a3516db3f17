// Keeps one WebSocket to the cluster, at whichever node answers. Owns sockets and timers,
// and no opinion about what comes through.

import { FORMAT, type Message } from "./cluster";
import type { Credentials } from "./login";

// A node speaks four times a second; one that says nothing for so long is given up.
const SILENCE_MS = 2500;
const CONNECT_MS = 2500;
// A change to another node that takes no longer is no loss.
const LOSS_MS = 1000;
const PAUSES_MS = [0, 200, 500, 1000, 2000];
const LOGIN_MS = 20_000;
const NEXT_LOGIN_MS = 1000;

export interface Events {
  message(message: Message): void;
  /** The news come from this `host:port` now. */
  moved(address: string): void;
  /** The node tells nothing before it knows who this is; `reason` says what was wrong. */
  login(reason: string): void;
  /** Nobody has told anything for a second. */
  lost(): void;
  /** The node speaks another version of the messages than this page. */
  outdated(): void;
}

/** What a node says instead of news while it wants to know who this is. */
interface LoginMessage {
  login: "needed" | "refused";
  reason?: string;
  /** Nothing is wrong with name and password, but nobody can check them at present. */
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
  private credentials: Credentials | null = null;

  constructor(
    private readonly own: string,
    private readonly isSecure: boolean,
    private readonly events: Events,
  ) {
    this.addresses = [own];
    this.connect();
  }

  /** Say where else the page could go on. */
  know(addresses: string[]): void {
    // A page that came encrypted may not open connections that are not.
    if (!this.isSecure) this.addresses = [...new Set([this.own, ...addresses])];
  }

  /** Say who the visitor is, to every node that wants to know; null: somebody unknown. */
  identify(credentials: Credentials | null): void {
    if (credentials === this.credentials) return;
    this.credentials = credentials;
    if (this.isAsked && credentials !== null) this.introduce(credentials);
    else if (credentials === null) this.retry();
  }

  /** Connect no more. */
  close(): void {
    window.clearTimeout(this.timer);
    window.clearTimeout(this.lossTimer);
    this.dropAll();
  }

  /** Ask all known nodes at once; the first that tells something is kept. */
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
    if (this.socket === null) {
      this.socket = socket;
      this.failures = 0;
      for (const other of this.candidates) if (other !== socket) drop(other);
      this.candidates = [];
      this.events.moved(address);
    }
    window.clearTimeout(this.lossTimer);
    this.lossTimer = 0;
    const message = JSON.parse(text) as Message | LoginMessage;
    if ("login" in message) {
      this.asked(message);
      return;
    }
    this.isAsked = false;
    this.watch(SILENCE_MS);
    if (message.format !== FORMAT) this.events.outdated();
    else this.events.message(message);
  }

  private asked(message: LoginMessage): void {
    this.isAsked = true;
    // People take their time.
    window.clearTimeout(this.timer);
    if (message.login === "needed" && this.credentials !== null) {
      this.introduce(this.credentials);
    } else if (message.passing) {
      this.watch(NEXT_LOGIN_MS);
    } else {
      // A wrong password is not tried again.
      this.credentials = null;
      this.events.login(message.reason ?? "");
    }
  }

  private introduce(credentials: Credentials): void {
    this.socket?.send(JSON.stringify(credentials));
    // The more wrong ones there were, the longer an answer takes.
    this.watch(LOGIN_MS);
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
