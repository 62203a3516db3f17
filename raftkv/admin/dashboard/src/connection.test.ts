import { afterEach, beforeEach, describe, expect, it, vi } from "vitest";

import { Connection } from "./connection";
import { message } from "./samples";

/** A fake socket, driven by the test. */
class FakeSocket {
  static all: FakeSocket[] = [];
  static open(): string[] {
    return FakeSocket.all.filter((one) => !one.isClosed).map((one) => one.url);
  }

  onmessage: ((event: { data: string }) => void) | null = null;
  onclose: (() => void) | null = null;
  isClosed = false;
  readonly sent: unknown[] = [];

  constructor(readonly url: string) {
    FakeSocket.all.push(this);
  }

  close() {
    this.isClosed = true;
  }

  send(text: string) {
    this.sent.push(JSON.parse(text));
  }

  loginRequest(login: string, reason?: string, cluster_id?: string) {
    this.onmessage?.({ data: JSON.stringify({ login, reason, cluster_id }) });
  }

  say(changes = {}) {
    this.onmessage?.({ data: JSON.stringify(message(changes)) });
  }

  fail() {
    if (this.isClosed) return;
    this.isClosed = true;
    this.onclose?.();
  }
}

const heard: string[] = [];
const events = {
  message: (told: { node: string }) => heard.push(told.node),
  moved: () => undefined,
  login: (reason: string) => heard.push(`login ${reason}`),
  checking: () => undefined,
  lost: () => heard.push("lost"),
  outdated: () => heard.push("outdated"),
};

function newest(address: string): FakeSocket {
  const found = FakeSocket.all.findLast((one) => one.url === `ws://${address}/api/live`);
  if (found === undefined) throw new Error(`nobody asked ${address}`);
  return found;
}

beforeEach(() => {
  vi.useFakeTimers();
  vi.stubGlobal("WebSocket", FakeSocket);
  vi.stubGlobal("window", globalThis);
  FakeSocket.all = [];
  heard.length = 0;
});

afterEach(() => {
  vi.useRealTimers();
  vi.unstubAllGlobals();
});

describe("the connection", () => {
  it("sends its password to no node that has not joined the cluster", () => {
    const credentials = { user: "ann", password: "secret" };
    const connection = new Connection("a:1", false, events);
    connection.identify(credentials);
    connection.setAddresses(["b:1"]);
    newest("a:1").loginRequest("needed", undefined, "ours");
    newest("a:1").fail();
    vi.advanceTimersByTime(1000);
    newest("a:1").loginRequest("needed", undefined, "");
    newest("b:1").loginRequest("needed", undefined, "ours");
    expect([newest("a:1").sent, newest("b:1").sent]).toEqual([[], [credentials]]);
  });

  it("goes on at the node that answers first, and leaves the others alone", () => {
    const connection = new Connection("n1:1", false, events);
    connection.setAddresses(["n1:1", "n2:1", "n3:1"]);
    newest("n1:1").say();
    newest("n1:1").fail();
    vi.advanceTimersByTime(0);
    newest("n1:1").fail();
    newest("n3:1").say({ node: "n3" });
    vi.advanceTimersByTime(2000);
    expect(heard).toEqual(["n1", "n3"]);
    expect(FakeSocket.open()).toEqual(["ws://n3:1/api/live"]);
  });

  it("gives up a node that is connected and silent", () => {
    new Connection("n1:1", false, events).setAddresses(["n2:1"]);
    newest("n1:1").say();
    vi.advanceTimersByTime(3000);
    expect(FakeSocket.open()).toHaveLength(2);
    vi.advanceTimersByTime(1000);
    expect(heard).toEqual(["n1", "lost"]);
  });

  it("tries again for ever, at a calm pace", () => {
    new Connection("n1:1", false, events);
    for (let second = 0; second < 600; second += 1) {
      newest("n1:1").fail();
      vi.advanceTimersByTime(1000);
    }
    expect(FakeSocket.all.length).toBeGreaterThan(200);
    expect(FakeSocket.all.length).toBeLessThan(400);
  });

  it("stays with its own node where the page came encrypted", () => {
    const connection = new Connection("n1:1", true, events);
    connection.setAddresses(["n2:1"]);
    FakeSocket.all[0]?.fail();
    vi.advanceTimersByTime(0);
    expect(FakeSocket.open()).toEqual(["wss://n1:1/api/live"]);
  });

  it("says so when the node speaks another version", () => {
    new Connection("n1:1", false, events);
    newest("n1:1").say({ format: 2 });
    expect(heard).toEqual(["outdated"]);
  });

  it("logs in where a node wants it, and by itself at the next one", () => {
    const ann = { user: "ann", password: "secret" };
    const connection = new Connection("n1:1", false, events);
    connection.setAddresses(["n2:1"]);
    newest("n1:1").loginRequest("needed");
    vi.advanceTimersByTime(60_000);
    expect(FakeSocket.open()).toEqual(["ws://n1:1/api/live"]);
    connection.identify(ann);
    newest("n1:1").loginRequest("refused", "wrong password");
    expect(heard).toEqual(["login ", "login wrong password"]);
    connection.identify({ ...ann });
    newest("n1:1").say();
    newest("n1:1").fail();
    vi.advanceTimersByTime(0);
    newest("n2:1").loginRequest("needed");
    newest("n2:1").say({ node: "n2" });
    expect(newest("n2:1").sent).toEqual([ann]);
    expect(heard.slice(2)).toEqual(["n1", "n2"]);
  });

  it("tries a wrong password once, and again only what could not be checked", () => {
    const connection = new Connection("n1:1", false, events);
    connection.identify({ user: "ann", password: "wrong" });
    newest("n1:1").loginRequest("needed");
    newest("n1:1").loginRequest("refused", "wrong password");
    newest("n1:1").fail();
    vi.advanceTimersByTime(0);
    newest("n1:1").loginRequest("needed");
    expect(newest("n1:1").sent).toEqual([]);
    expect(heard).toEqual(["login wrong password", "login wrong password"]);

    const right = { user: "ann", password: "right" };
    connection.identify(right);
    newest("n1:1").onmessage?.({ data: '{"login": "refused", "reason": "No leader.", "passing": true}' });
    vi.advanceTimersByTime(1000);
    newest("n1:1").loginRequest("needed");
    expect(newest("n1:1").sent).toEqual([right]);
    expect(heard.slice(2)).toEqual(["login No leader. Trying again …"]);
  });

  it("asks for a login right after a logout, even if no node responds", () => {
    const connection = new Connection("n1:1", false, events);
    connection.identify({ user: "ann", password: "right" });
    newest("n1:1").loginRequest("needed");
    newest("n1:1").say();
    connection.identify(null);
    expect(heard).toEqual(["n1", "login "]);
    vi.advanceTimersByTime(1000);
    expect(heard.slice(2)).toEqual(["lost"]);
  });

  it("does not ask for a login after a logout if the feed needed none", () => {
    const connection = new Connection("n1:1", false, events);
    newest("n1:1").say();
    connection.identify({ user: "ann", password: "right" });
    connection.identify(null);
    expect(heard).toEqual(["n1"]);
  });

  it("says so when a login gets no answer", () => {
    new Connection("n1:1", false, events).identify({ user: "ann", password: "right" });
    newest("n1:1").loginRequest("needed");
    vi.advanceTimersByTime(20_000);
    expect(heard).toEqual(["login The node did not answer the login. Trying again …"]);
  });

  it("ends when it is closed", () => {
    new Connection("n1:1", false, events).close();
    vi.advanceTimersByTime(60_000);
    expect(FakeSocket.open()).toEqual([]);
    expect(FakeSocket.all).toHaveLength(1);
  });
});
