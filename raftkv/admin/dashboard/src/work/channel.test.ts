import { afterEach, beforeEach, describe, expect, it, vi } from "vitest";

import { Channel, Failure } from "./channel";
import { utf8 } from "./text";

/** A fake socket, driven by the test. */
class FakeSocket {
  static all: FakeSocket[] = [];
  static newest(): FakeSocket {
    const found = FakeSocket.all[FakeSocket.all.length - 1];
    if (found === undefined) throw new Error("nobody connects");
    return found;
  }

  onopen: (() => void) | null = null;
  onmessage: ((event: { data: ArrayBuffer }) => void) | null = null;
  onclose: ((event: { code: number; reason: string }) => void) | null = null;
  sent = "";

  constructor(readonly url: string) {
    FakeSocket.all.push(this);
  }

  send(bytes: Uint8Array) {
    this.sent += String.fromCharCode(...bytes);
  }

  say(text: string) {
    this.onmessage?.({ data: Uint8Array.from(text, (sign) => sign.charCodeAt(0)).buffer });
  }

  accept(cluster = "ours") {
    this.onopen?.();
    this.say(`+${cluster}\r\n`);
  }

  welcome(databases = "*2\r\n:0\r\n:3") {
    this.accept();
    this.say(`%1\r\n+proto\r\n:3\r\n${databases}\r\n`);
  }

  close() {}

  end(code = 1006, reason = "") {
    this.onclose?.({ code, reason });
  }
}

const open: Channel[] = [];

function connect(credentials: { user: string; password: string } | null = null, database?: number): Channel {
  const channel = new Channel("ws://n1:1/api/client", credentials, () => undefined, database);
  channel.open();
  open.push(channel);
  return channel;
}

async function fateOf(reply: Promise<unknown>): Promise<string> {
  try {
    await reply;
    return "answered";
  } catch (error) {
    return error instanceof Failure ? `${error.fate}: ${error.message}` : String(error);
  }
}

beforeEach(() => {
  vi.useFakeTimers();
  vi.stubGlobal("WebSocket", FakeSocket);
  vi.stubGlobal("window", globalThis);
  FakeSocket.all = [];
});

afterEach(() => {
  for (const channel of open.splice(0)) channel.close();
  vi.useRealTimers();
  vi.unstubAllGlobals();
});

describe("the connection to a node", () => {
  it("logs in first, and answers in order", async () => {
    const channel = connect({ user: "ann", password: "a b" });
    const both = Promise.all([channel.ask("GET", "a"), channel.ask("GET", "b")]);
    const socket = FakeSocket.newest();
    socket.accept();
    expect(socket.sent).toContain("AUTH\r\n$3\r\nann\r\n$3\r\na b\r\n");
    expect(socket.sent).not.toContain("GET");
    socket.say("%0\r\n*0\r\n");
    socket.say("+1\r\n+");
    socket.say("2\r\n");
    expect(await both).toEqual([
      { kind: "status", text: "1" },
      { kind: "status", text: "2" },
    ]);
  });

  it("never sends again what nobody knows the fate of", async () => {
    const channel = connect();
    FakeSocket.newest().welcome();
    const write = fateOf(channel.ask("INCR", "n"));
    FakeSocket.newest().end();
    expect(await write).toMatch(/^unknown: The node did not reply/);
    vi.advanceTimersByTime(1000);
    expect(FakeSocket.all).toHaveLength(2);
    FakeSocket.newest().welcome();
    expect(FakeSocket.newest().sent).not.toContain("INCR");
    expect(channel.generation).toBe(2);
  });

  it("says that a request was not sent, where there was nobody to send it to", async () => {
    const channel = connect();
    const write = fateOf(channel.ask("INCR", "n"));
    vi.advanceTimersByTime(10_000);
    expect(await write).toBe("refused: No node accepts commands from this page");
    FakeSocket.newest().welcome();
    expect(FakeSocket.newest().sent).not.toContain("INCR");
  });

  it("tells the refusals of a node from what may have been done", async () => {
    const channel = connect();
    const socket = FakeSocket.newest();
    socket.welcome();
    const fates = ["SET", "SET", "SET"].map((word) => fateOf(channel.ask(word)));
    socket.say(
      "-NOPERM this user may not\r\n-UNKNOWN leadership lost\r\n-NOTAPPLIED disk full\r\n",
    );
    expect(await Promise.all(fates)).toEqual([
      "refused: This user may not",
      "unknown: Leadership lost",
      "refused: Disk full",
    ]);
  });

  it("wants a login where the node does, and shows why it was turned away", async () => {
    const channel = connect();
    const waiting = fateOf(channel.ask("GET", "a"));
    FakeSocket.newest().accept();
    FakeSocket.newest().say("-NOAUTH Authentication required.\r\n");
    expect(channel.state).toEqual({ phase: "login", reason: "" });
    expect(await waiting).toMatch(/^refused: Log in first/);

    const other = connect();
    FakeSocket.newest().end(1008, "no pages from elsewhere.");
    expect(other.state).toEqual({ phase: "refused", reason: "no pages from elsewhere" });
    vi.advanceTimersByTime(60_000);
    expect(FakeSocket.all).toHaveLength(2);
  });

  it("sends nothing before its database is selected, also after a restart", () => {
    const channel = connect(null, 3);
    for (const _ of [1, 2]) {
      channel.ask("DEL", "k").catch(() => undefined);
      const socket = FakeSocket.newest();
      socket.welcome();
      expect(socket.sent).toMatch(/SELECT\r\n\$1\r\n3\r\n$/);
      socket.say("+OK\r\n");
      expect(socket.sent).toContain("DEL");
      channel.restart();
    }
  });

  it.each(["*1\r\n:3", "-ERR Protocol version is not an integer\r\n-NOPERM No permissions"])(
    "gives up a database that its user may not use",
    async (replies) => {
      const channel = connect(null, 5);
      const write = fateOf(channel.ask("DEL", "k"));
      FakeSocket.newest().welcome(replies);
      FakeSocket.newest().end(1000);
      vi.advanceTimersByTime(60_000);
      expect(await write).toBe("refused: This user may not use database 5");
      expect(FakeSocket.all).toHaveLength(1);
    },
  );

  it("never sends a request that was stopped while it waited for a connection", async () => {
    const channel = connect();
    const write = fateOf(channel.ask("DEL", "k"));
    channel.restart();
    FakeSocket.newest().welcome();
    expect(await write).toMatch(/^refused/);
    expect(FakeSocket.newest().sent).not.toContain("DEL");
  });

  it("cuts long requests into messages that a node takes", () => {
    const channel = connect();
    const socket = FakeSocket.newest();
    socket.welcome();
    const send = vi.spyOn(socket, "send").mockImplementation(() => undefined);
    channel.ask("SET", "a", new Uint8Array(2_000_000)).catch(() => undefined);
    const sizes = send.mock.calls.map(([bytes]) => bytes.length);
    expect(Math.max(...sizes)).toBeLessThanOrEqual(1_048_576);
    expect(sizes.reduce((total, size) => total + size)).toBeGreaterThan(2_000_000);
  });

  it("keeps messages and replies apart, whatever is subscribed to", async () => {
    const channel = connect();
    const pushed: unknown[] = [];
    channel.onPush = (items) => pushed.push(items);
    const socket = FakeSocket.newest();
    socket.welcome();
    const subscribed = channel.ask(utf8("SUBSCRIBE"), utf8("news"));
    const read = channel.ask("GET", "a");
    socket.say(">3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\nx\r\n");
    socket.say(">3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n+value\r\n");
    expect((await subscribed).kind).toBe("push");
    expect(await read).toEqual({ kind: "status", text: "value" });
    expect(pushed).toHaveLength(1);
  });

  it("is notified of a change that comes together with the reply to its watch", async () => {
    const channel = connect();
    const socket = FakeSocket.newest();
    socket.welcome();
    const listener = vi.fn();
    const watching = channel.watch(utf8("a"), listener);
    const event = ">5\r\n$8\r\nkv-watch\r\n:1\r\n$6\r\nevents\r\n:5\r\n*0\r\n";
    socket.say(`%2\r\n+watch\r\n:1\r\n+revision\r\n:4\r\n${event}`);
    const stop = await watching;
    expect(listener).toHaveBeenCalledTimes(1);
    stop();
    socket.say(event);
    expect(listener).toHaveBeenCalledTimes(1);
    expect(socket.sent).toContain("UNWATCH");
  });

  it("repeats a login that could not be checked, but no wrong password", () => {
    const channel = connect({ user: "ann", password: "pw" });
    FakeSocket.newest().accept();
    FakeSocket.newest().say("-CLUSTERDOWN no leader elected\r\n");
    expect(channel.state).toMatchObject({ phase: "refused", reason: "No leader elected" });
    vi.advanceTimersByTime(2000);
    FakeSocket.newest().accept();
    FakeSocket.newest().say("-CLUSTERDOWN invalid username-password pair\r\n");
    vi.advanceTimersByTime(60_000);
    expect(channel.state).toEqual({ phase: "login", reason: "Invalid username-password pair" });
    expect(FakeSocket.all).toHaveLength(2);
  });

  it("ends a connection that speaks nonsense, and begins a new one", () => {
    const channel = connect();
    const socket = FakeSocket.newest();
    socket.welcome();
    const close = vi.spyOn(socket, "close");
    socket.say("HTTP/1.1 200 OK\r\n");
    expect(close).toHaveBeenCalled();
    socket.end();
    expect(channel.state.phase).toBe("connecting");
  });
});

it("sends neither the password nor a request to another cluster", async () => {
  const channel = connect({ user: "ann", password: "secret" });
  FakeSocket.newest().welcome();
  channel.restart();
  const waiting = fateOf(channel.request(["FLUSHALL"]));
  FakeSocket.newest().accept("theirs");
  expect(await waiting).toBe("refused: It belongs to another cluster");
  expect(FakeSocket.newest().sent).not.toMatch(/secret|FLUSHALL/);
});
