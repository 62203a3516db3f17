// A RESP connection to a node over the WebSocket /api/client. Owns the socket and the pending
// requests. Never sends a request twice.

import { capitalized } from "../format";
import type { Credentials } from "../login";
import { isOwnCluster } from "../pin";
import { Decoder, type Reply, type Argument, encode } from "./resp";
import { itemsOf, numberOf, show, textOf } from "./text";

const PAUSES_MS = [200, 500, 1000, 2000, 2000, 5000];
// How long a request waits for a connection.
const CONNECT_WAIT_MS = 5000;
// Delay before a login is repeated that the node could not check.
const NEXT_LOGIN_MS = 2000;
const POLICY_VIOLATION = 1008;
// A node accepts at most 1 MiB per WebSocket message.
const FRAME_BYTES_MAX = 524_288;
// The replies to these commands arrive as pushes.
const LISTENING = /^[ps]?(un)?subscribe$/i;

/** Outcome of a failed request. */
export type FailureKind =
  /** It was not executed. */
  | "refused"
  /** It may have been executed, or may be later. */
  | "unknown";

export class Failure extends Error {
  /** `isTransient`: a retry may succeed. `reply`: the node's error reply, if there was one. */
  constructor(
    readonly fate: FailureKind,
    message: string,
    readonly isTransient = false,
    readonly reply = "",
  ) {
    super(message);
  }
}

export type State =
  | { phase: "connecting" }
  | { phase: "open" }
  /** The node requires a login, or rejected the credentials. */
  | { phase: "login"; reason: string }
  /** The user may not use the channel's database. */
  | { phase: "forbidden"; reason: string }
  | { phase: "refused"; reason: string; isTransient?: boolean };

/** Receives a watch's messages: the events of a revision, progress, or its end by compaction. */
export type WatchListener = (what: "events" | "progress" | "compacted", items: Reply[]) => void;

interface Waiting {
  args: Argument[];
  settle(reply: Reply): void;
  fail(failure: Failure): void;
}

export class Channel {
  state: State = { phase: "connecting" };
  /** Number of connections so far; data read over an earlier one may be stale. */
  generation = 0;
  /** Gets pushes that belong to no watch. */
  onPush: (items: Reply[]) => void = () => undefined;
  /** Called when an open connection ends, and with it all that the node kept for it. */
  onLoss: () => void = () => undefined;
  /** Every request runs in this database, or is refused. */
  readonly database: number;
  /** The databases that the user may use; null until a node has named them. */
  databases: number[] | null = null;
  private socket: WebSocket | null = null;
  private decoder = new Decoder();
  private sent: Waiting[] = [];
  private unsent: Waiting[] = [];
  private readonly watches = new Map<bigint, WatchListener>();
  /** Failed attempts since the last successful connection. */
  failures = 0;
  private timer = 0;
  private isStarted = false;
  private isClosed = false;

  /** Leave out `wanted` for commands that use no database. */
  constructor(
    private readonly url: string,
    private readonly credentials: Credentials | null,
    private readonly changed: () => void,
    private readonly wanted?: number,
  ) {
    this.database = wanted ?? 0;
  }

  /** Connect now, rather than at the first request. */
  open(): void {
    if (!this.isStarted) this.connect();
    this.isStarted = true;
    this.isClosed = false;
  }

  /** Send a request and return its reply, even if that is an error. */
  request(args: Argument[]): Promise<Reply> {
    return new Promise((settle, fail) => {
      const waiting = { args, settle, fail };
      const { state } = this;
      if (this.isClosed) fail(new Failure("refused", "The connection was closed"));
      else if (state.phase === "open") this.send(waiting);
      else if (state.phase === "connecting") this.hold(waiting);
      else fail(new Failure("refused", state.reason || "Log in first"));
    });
  }

  /** Send a request and return its reply; throw a `Failure` on an error reply. */
  async ask(...args: Argument[]): Promise<Reply> {
    const reply = await this.request(args);
    if (reply.kind === "error") throw failureOf(reply.text);
    return reply;
  }

  /** Watch a key from a revision, or from now; return a function that cancels the watch. */
  async watch(key: Uint8Array, listener: WatchListener, from: number | null = null): Promise<() => void> {
    const args: Argument[] = ["KV", "WATCH", "KEY", key, ...(from === null ? [] : ["FROM", from])];
    // The first message may follow the reply in the same frame, so register the id at once.
    const reply = await new Promise<Reply>((settle, fail) => {
      const waiting: Waiting = {
        args,
        settle: (answer) => {
          const number = answer.kind === "map" ? answer.items[1] : undefined;
          if (number?.kind === "integer") this.watches.set(number.value, listener);
          settle(answer);
        },
        fail,
      };
      if (this.state.phase === "open") this.send(waiting);
      else fail(new Failure("refused", "Not connected"));
    });
    if (reply.kind === "error") throw failureOf(reply.text);
    const number = reply.kind === "map" ? reply.items[1] : undefined;
    const { generation } = this;
    return () => {
      if (number?.kind !== "integer" || !this.watches.delete(number.value)) return;
      if (this.state.phase !== "open" || this.generation !== generation) return;
      this.request(["KV", "UNWATCH", String(number.value)]).catch(() => undefined);
    };
  }

  /** Abandon the pending requests and reconnect. */
  restart(): void {
    this.close();
    this.open();
    this.changed();
  }

  close(): void {
    this.isStarted = false;
    this.isClosed = true;
    window.clearTimeout(this.timer);
    this.drop();
    this.state = { phase: "connecting" };
    this.giveUp("The connection was closed");
  }

  private drop(): void {
    const { socket } = this;
    if (socket !== null) {
      socket.onopen = null;
      socket.onclose = null;
      socket.onmessage = null;
      socket.close();
    }
    this.lose();
  }

  private connect(): void {
    const socket = new WebSocket(this.url);
    socket.binaryType = "arraybuffer";
    socket.onopen = () => this.greet();
    socket.onmessage = (event) => this.receive(event.data);
    socket.onclose = (event) => this.closed(event.code, event.reason);
    this.socket = socket;
    this.decoder = new Decoder();
  }

  /** Check the cluster, log in and select the database; no request is sent before all have succeeded. */
  private greet(): void {
    this.step(["HELLO", "CLUSTERID"], (id) => {
      if (id.kind === "error") this.rejected(id.text);
      else if (isOwnCluster(textOf(id))) this.logIn();
      else this.rejected(textOf(id) ? "ERR it belongs to another cluster" : "CLUSTERDOWN it has not joined a cluster");
    });
  }

  private step(args: Argument[], settle: Waiting["settle"]): void {
    this.send({ args, settle, fail: () => undefined });
  }

  private logIn(): void {
    const login: Argument[] =
      this.credentials === null ? [] : ["AUTH", this.credentials.user, this.credentials.password];
    this.step(["HELLO", 3, ...login, "SETNAME", "live-page"], (hello) => {
      if (hello.kind === "error") return this.rejected(hello.text);
      this.step(["HELLO", "DATABASES"], (own) => {
        // A node of 0.7.0 does not know this question.
        if (own.kind !== "error") this.databases = itemsOf(own).map(numberOf);
        if (this.wanted !== undefined && this.databases?.includes(this.wanted) === false) return this.forbid();
        if (this.database === 0) return this.begin();
        this.step(["SELECT", this.database], (selected) => {
          if (selected.kind !== "error") this.begin();
          else if (/^(NOPERM|ERR)/.test(selected.text)) this.forbid();
          else this.rejected(selected.text);
        });
      });
    });
  }

  private begin(): void {
    this.failures = 0;
    this.generation += 1;
    this.enter({ phase: "open" });
    for (const waiting of this.unsent.splice(0)) this.send(waiting);
  }

  private forbid(): void {
    const reason = `This user may not use database ${this.database}`;
    this.drop();
    this.enter({ phase: "forbidden", reason });
    this.giveUp(reason);
  }

  private rejected(text: string): void {
    // A node without a leader does not use the code WRONGPASS, because it may lack a new password.
    const needsLogin = /^(NOAUTH|WRONGPASS|CLUSTERDOWN invalid username-password)/.test(text);
    const reason = text.startsWith("NOAUTH") ? "" : plain(text);
    const { isTransient } = failureOf(text);
    this.enter(needsLogin ? { phase: "login", reason } : { phase: "refused", reason, isTransient });
    this.giveUp(reason || "Log in first");
    if (needsLogin || !isTransient) return;
    this.timer = window.setTimeout(() => {
      this.drop();
      this.connect();
    }, NEXT_LOGIN_MS);
  }

  private send(waiting: Waiting): void {
    this.sent.push(waiting);
    const bytes = encode(waiting.args);
    for (let from = 0; from < bytes.length; from += FRAME_BYTES_MAX) {
      this.socket?.send(bytes.slice(from, from + FRAME_BYTES_MAX));
    }
  }

  private hold(waiting: Waiting): void {
    this.open();
    this.unsent.push(waiting);
    window.setTimeout(() => {
      if (!this.unsent.includes(waiting)) return;
      this.unsent = this.unsent.filter((one) => one !== waiting);
      waiting.fail(new Failure("refused", "No node accepts commands from this page", true));
    }, CONNECT_WAIT_MS);
  }

  private receive(data: unknown): void {
    if (!(data instanceof ArrayBuffer)) return;
    let replies: Reply[];
    try {
      replies = this.decoder.feed(new Uint8Array(data));
    } catch {
      this.socket?.close();
      return;
    }
    for (const reply of replies) {
      if (reply.kind === "push" && !this.isAnswer(reply.items)) this.push(reply.items);
      else if (this.sent.length === 0) this.push([reply]);
      else this.sent.shift()?.settle(reply);
      const isLockedOut = reply.kind === "error" && reply.text.startsWith("NOAUTH");
      if (isLockedOut && this.state.phase === "open") this.rejected(reply.text);
    }
  }

  private isAnswer(items: Reply[]): boolean {
    const word = this.sent[0]?.args[0] ?? "";
    const asked = (word instanceof Uint8Array ? show(word) : String(word)).toLowerCase();
    return LISTENING.test(asked) && textOf(items[0]) === asked;
  }

  private push(items: Reply[]): void {
    const number = items[1];
    if (textOf(items[0]) !== "kv-watch" || number?.kind !== "integer") this.onPush(items);
    else this.watches.get(number.value)?.(textOf(items[2]) as Parameters<WatchListener>[0], items.slice(3));
  }

  private closed(code: number, reason: string): void {
    this.socket = null;
    this.lose();
    if (code === POLICY_VIOLATION) {
      const why = reason.replace(/\.$/, "") || "No reason was given";
      this.enter({ phase: "refused", reason: why });
      this.giveUp(why);
    } else if (this.state.phase === "open") {
      this.enter({ phase: "connecting" });
    }
    const pause = PAUSES_MS[Math.min(this.failures, PAUSES_MS.length - 1)];
    this.failures += 1;
    const { state } = this;
    if (state.phase !== "connecting" && !(state.phase === "refused" && state.isTransient)) return;
    window.clearTimeout(this.timer);
    this.timer = window.setTimeout(() => this.connect(), pause);
    this.changed();
  }

  /** Fail all sent requests with an unknown outcome. */
  private lose(): void {
    this.watches.clear();
    if (this.state.phase === "open") this.onLoss();
    for (const waiting of this.sent.splice(0)) {
      waiting.fail(new Failure("unknown", "The node did not reply", true));
    }
  }

  private giveUp(reason: string): void {
    for (const waiting of this.unsent.splice(0)) {
      waiting.fail(new Failure("refused", reason));
    }
  }

  private enter(state: State): void {
    this.state = state;
    this.changed();
  }
}

/** Convert an error reply to a `Failure`. */
export function failureOf(text: string): Failure {
  const isUnknown = text.startsWith("UNKNOWN");
  const isTransient = isUnknown || /^(NOTAPPLIED|CLUSTERDOWN|MOVED|LOADING)/.test(text);
  return new Failure(isUnknown ? "unknown" : "refused", plain(text), isTransient, text);
}

/** Return an error reply without its code, capitalized. */
export function plain(text: string): string {
  if (text.startsWith("MOVED")) return "The leader has changed. Try again";
  const words = text.replace(/^[A-Z]+ /, "").replace(/\.$/, "");
  // A first word with a digit is a name, such as a node's.
  return /^\S*\d/.test(words) ? words : capitalized(words);
}
