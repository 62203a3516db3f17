import { describe, expect, it } from "vitest";

import type { ClusterEvent } from "./cluster";
import { cluster, event } from "./samples";
import { timeline } from "./timeline";

function texts(...events: ClusterEvent[]): string[] {
  return timeline(cluster({}, events)).map((one) => one.text);
}

const led = (source: string, at: number, leader: string, term: number, silent_ms = 412) =>
  event(source, at, "leader_changed", {
    role: source === leader ? "leader" : "follower",
    term,
    leader,
    silent_ms,
  });

describe("an election", () => {
  it("is told once, by whoever knows best, with its reason", () => {
    expect(
      texts(
        led("n1", 100, "n1", 7),
        led("n3", 900, "", 7),
        led("n3", 990, "n2", 8),
        led("n2", 1000, "n2", 8),
      ),
    ).toEqual([
      "n2 became leader of term 8: n1 had been silent for 412 ms",
      "n1 became leader of term 7",
    ]);
  });

  it("tells a transfer from a loss", () => {
    expect(texts(led("n1", 100, "n1", 7), led("n2", 200, "n2", 8, 20))[0]).toBe(
      "n2 became leader of term 8: n1 transferred leadership to it",
    );
  });

  it("is told by others where the leader cannot any more", () => {
    expect(texts(led("n3", 990, "n2", 8))).toEqual(["n2 became leader of term 8"]);
  });
});

describe("other events", () => {
  it("become sentences, the newest first", () => {
    expect(
      texts(
        event("n2", 1, "started", { version: "1.0.0" }),
        event("n2", 2, "snapshot_taken", { index: 12_345, keys: 1 }),
        event("n2", 3, "an_event_of_a_later_version"),
      ),
    ).toEqual([
      "n2 took a snapshot at entry 12,345 with 1 key",
      "n2 started, version 1.0.0",
    ]);
  });
});

describe("what several nodes notice", () => {
  it("is told once", () => {
    const links = [
      event("n1", 10, "peer_link_up", { node: "n2" }),
      event("n2", 11, "peer_link_up", { node: "n1" }),
      event("n3", 12, "peer_link_up", { node: "n1" }),
      event("n2", 13, "peer_link_up", { node: "n3" }),
    ];
    expect(texts(...links)).toEqual(["n1, n2 and n3 are connected"]);
    const taken = { index: 9, keys: 2 };
    expect(
      texts(event("n2", 10, "snapshot_taken", taken), event("n1", 900, "snapshot_taken", taken)),
    ).toEqual(["n1 and n2 took a snapshot at entry 9 with 2 keys"]);
  });

  it("tells of a step of the clocks once, and of an old copy", () => {
    const step = { by_ms: -3_600_000 };
    expect(texts(event("n2", 10, "clock_stepped", step), event("n1", 20, "clock_stepped", step))).toEqual([
      "n1 and n2 followed the clocks 3,600 s back",
    ]);
    expect(texts(event("n3", 10, "old_copy_detected", {}))).toEqual([
      "n3 found that its data directory is an old copy, and stopped voting",
    ]);
  });

  it("tells a node that is gone from a cut between two", () => {
    const lost = (source: string, node: string) =>
      event(source, 10, "peer_link_down", { node, reason: "connection lost" });
    expect(texts(lost("n1", "n2"), lost("n3", "n2"))).toEqual(["n1 and n3 lost contact with n2"]);
    expect(texts(lost("n1", "n2"), lost("n2", "n1"))).toEqual([
      "n1 and n2 lost the link between them",
    ]);
    expect(texts(lost("n1", "n2"), lost("n2", "n1"), lost("n2", "n3"), lost("n3", "n2"))).toEqual([
      "n2 lost its links to n1 and n3",
    ]);
  });

  it("ends with the reconnection, although links were replaced or lost on the way", () => {
    const up = (at_ms: number) => event("n1", at_ms, "peer_link_up", { node: "n2" });
    const down = (at_ms: number, reason: string) => event("n1", at_ms, "peer_link_down", { node: "n2", reason });
    const connected = "n1 and n2 are connected";
    expect(texts(up(1), down(2, "replaced by a newer link of the same process"), up(3))).toEqual([connected]);
    expect(texts(up(1), down(2, "connection lost"), up(3))).toEqual([connected, "n1 lost contact with n2", connected]);
  });

  it("keeps the order of a state that comes and goes", () => {
    const names = ["majority_lost", "majority_restored", "majority_lost"];
    expect(texts(...names.map((name, place) => event("n1", place, name)))[0]).toBe("n1 could not reach a majority");
  });

  it("is no news from a node that learns of it late, until it happens again", () => {
    const member = { member: "n4" };
    expect(
      texts(
        event("n1", 10, "member_added", member),
        event("n2", 90_000, "member_added", member),
        event("n1", 100_000, "member_removed", member),
        event("n1", 200_000, "member_added", member),
      ),
    ).toHaveLength(3);
  });
});

describe("a warning", () => {
  it("is told once for all nodes, with its cause", () => {
    const refused = { node: "n3", cause: "connection refused" };
    expect(
      texts(
        event("n1", 1000, "peer_unreachable", refused),
        event("n2", 1200, "peer_unreachable", refused),
        event("n1", 2000, "maxmemory_reached"),
        event("n2", 2100, "maxmemory_reached"),
      ),
    ).toEqual([
      "The dataset reached maxmemory: writes that add data were refused",
      "n1 and n2 could not reach n3: connection refused",
    ]);
  });
});
