// One connection to a node that speaks the protocol of Redis, through the WebSocket /api/client.
// Owns the socket and the requests that wait for an answer. Never sends a request twice.

import type { Credentials } from "../login";
import { Decoder, type Reply, type Word, encode } from "./resp";
import { show, textOf } from "./text";

const PAUSES_MS = [200, 500, 1000, 2000, 2000, 5000];
// What was asked before there is a connection waits so long for one.
const PATIENCE_MS = 5000;
const POLICY_VIOLATION = 1008;
// A node takes 1 MiB in one message.
const FRAME_BYTES_MAX = 524_288;
// What these are answered with comes as a push.
const LISTENING = /^[ps]?(un)?subscribe$/i;

/** What became of a request that has no good answer. */
export type Fate =
  /** Nothing was done. */
  | "refused"
  /** It may have been done, or may still be. */
  | "unknown";

export class Failure extends Error {
  /** `isPassing`: the same request may well succeed in a moment. */
  constructor(
    readonly fate: Fate,
    message: string,
    readonly isPassing = false,
  ) {
    super(message);
  }
}

export type State =
  | { phase: "connecting" }
  | { phase: "open" }
  /** The node wants to know who this is, or does not believe it. */
  | { phase: "login"; reason: string }
  | { phase: "refused"; reason: string };

/** What a watch says: changes of a revision, how far everything was told, or that it has ended. */
export type Told = (what: "events" | "progress" | "compacted", items: Reply[]) => void;

interface Waiting {
  words: Word[];
  settle(reply: Reply): void;
  fail(failure: Failure): void;
}

const IGNORED = { settle: () => undefined, fail: () => undefined };

export class Channel {
  state: State = { phase: "connecting" };
  /** How many connections there have been: what was read over an earlier one may be old. */
  generation = 0;
  /** Gets pushes that belong to no watch. */
  onPush: (items: Reply[]) => void = () => undefined;
  private socket: WebSocket | null = null;
  private decoder = new Decoder();
  private sent: Waiting[] = [];
  private unsent: Waiting[] = [];
  private readonly watches = new Map<bigint, Told>();
  /** Attempts to connect since there was a connection. */
  failures = 0;
  private timer = 0;
  private isClosed = false;

  constructor(
    private readonly url: string,
    private readonly credentials: Credentials | null,
    private readonly changed: () => void,
    private readonly database = 0,
  ) {
    this.connect();
  }

  /** Send a request and return its reply, whatever that says. */
  request(words: Word[]): Promise<Reply> {
    return new Promise((settle, fail) => {
      const waiting = { words, settle, fail };
      const { state } = this;
      if (this.isClosed) fail(new Failure("refused", "This page has left the node"));
      else if (state.phase === "open") this.send(waiting);
      else if (state.phase === "connecting") this.hold(waiting);
      else fail(new Failure("refused", state.reason || "Log in first"));
    });
  }

  /** Send a request and return its reply; throw a `Failure` where that is an error. */
  async ask(...words: Word[]): Promise<Reply> {
    const reply = await this.request(words);
    if (reply.kind === "error") throw failureOf(reply.text);
    return reply;
  }

  /** Be told of every change of a key from a revision on, or from now; return what ends it. */
  async watch(key: Uint8Array, told: Told, from: number | null = null): Promise<() => void> {
    const words: Word[] = ["KV", "WATCH", "KEY", key, ...(from === null ? [] : ["FROM", from])];
    // The first message may follow the reply in the same frame, so the number is kept at once.
    const reply = await new Promise<Reply>((settle, fail) => {
      const waiting: Waiting = {
        words,
        settle: (answer) => {
          const number = answer.kind === "map" ? answer.items[1] : undefined;
          if (number?.kind === "integer") this.watches.set(number.value, told);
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

  /** Give up what is waited for, with a new connection. */
  restart(): void {
    this.socket?.close();
  }

  close(): void {
    this.isClosed = true;
    window.clearTimeout(this.timer);
    const { socket } = this;
    if (socket !== null) {
      socket.onclose = null;
      socket.onmessage = null;
      socket.close();
    }
    this.lose();
    this.giveUp("This page has left the node");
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

  private greet(): void {
    const login: Word[] =
      this.credentials === null ? [] : ["AUTH", this.credentials.user, this.credentials.password];
    this.send({
      words: ["HELLO", 3, ...login, "SETNAME", "live-page"],
      settle: (reply) => {
        if (reply.kind === "error") {
          this.turnedAway(reply.text);
          return;
        }
        // A node ends the connection rather than let it go on in another database.
        if (this.database !== 0) this.send({ words: ["SELECT", this.database], ...IGNORED });
        this.failures = 0;
        this.generation += 1;
        this.enter({ phase: "open" });
        for (const waiting of this.unsent.splice(0)) this.send(waiting);
      },
      fail: () => undefined,
    });
  }

  private turnedAway(text: string): void {
    const needsLogin = /^(NOAUTH|WRONGPASS)/.test(text);
    const reason = text.startsWith("NOAUTH") ? "" : plain(text);
    this.enter({ phase: needsLogin ? "login" : "refused", reason });
    this.giveUp(reason || "Log in first");
  }

  private send(waiting: Waiting): void {
    this.sent.push(waiting);
    const bytes = encode(waiting.words);
    for (let from = 0; from < bytes.length; from += FRAME_BYTES_MAX) {
      this.socket?.send(bytes.slice(from, from + FRAME_BYTES_MAX));
    }
  }

  private hold(waiting: Waiting): void {
    this.unsent.push(waiting);
    window.setTimeout(() => {
      if (!this.unsent.includes(waiting)) return;
      this.unsent = this.unsent.filter((one) => one !== waiting);
      waiting.fail(new Failure("refused", "No node takes commands from this page", true));
    }, PATIENCE_MS);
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
      if (isLockedOut && this.state.phase === "open") this.turnedAway(reply.text);
    }
  }

  private isAnswer(items: Reply[]): boolean {
    const word = this.sent[0]?.words[0] ?? "";
    const asked = (word instanceof Uint8Array ? show(word) : String(word)).toLowerCase();
    return LISTENING.test(asked) && textOf(items[0]) === asked;
  }

  private push(items: Reply[]): void {
    const number = items[1];
    if (textOf(items[0]) !== "kv-watch" || number?.kind !== "integer") this.onPush(items);
    else this.watches.get(number.value)?.(textOf(items[2]) as Parameters<Told>[0], items.slice(3));
  }

  private closed(code: number, reason: string): void {
    this.socket = null;
    this.lose();
    if (code === POLICY_VIOLATION) {
      const why = reason.replace(/\.$/, "") || "It does not say why";
      this.enter({ phase: "refused", reason: why });
      this.giveUp(why);
    } else if (this.state.phase === "open") {
      this.enter({ phase: "connecting" });
    }
    const pause = PAUSES_MS[Math.min(this.failures, PAUSES_MS.length - 1)];
    this.failures += 1;
    if (this.state.phase !== "connecting") return;
    this.timer = window.setTimeout(() => this.connect(), pause);
    this.changed();
  }

  /** Say of all that was sent that nobody knows what became of it. */
  private lose(): void {
    this.watches.clear();
    for (const waiting of this.sent.splice(0)) {
      waiting.fail(new Failure("unknown", "The node did not answer", true));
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

/** Return what an error of the node means for whoever asked. */
export function failureOf(text: string): Failure {
  const isUnknown = text.startsWith("UNKNOWN");
  const isPassing = isUnknown || /^(NOTAPPLIED|CLUSTERDOWN|MOVED|LOADING)/.test(text);
  return new Failure(isUnknown ? "unknown" : "refused", plain(text), isPassing);
}

/** An error of the node without its code, as a sentence begins. */
export function plain(text: string): string {
  if (text.startsWith("MOVED")) return "Another node leads by now. Try again";
  const words = text.replace(/^[A-Z]+ /, "").replace(/\.$/, "");
  return words.charAt(0).toUpperCase() + words.slice(1);
}
