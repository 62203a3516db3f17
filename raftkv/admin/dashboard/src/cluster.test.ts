import { describe, expect, it } from "vitest";

import { dataMatchOf, dataReporterOf, lagOf, leaderOf, leadsSince, take } from "./cluster";
import { cluster, event, message, node } from "./samples";

describe("messages", () => {
  it("change single fields and keep the rest", () => {
    const changed = take(cluster(), message({ kind: "change", nodes: { n2: { keys: 9 } } }));
    expect(changed.nodes[1]).toEqual(node("n2", { keys: 9 }));
    expect(changed.nodes[0]).toEqual(node("n1"));
  });

  it("remove nodes and add them in order of their numbers", () => {
    const nodes = { n2: null, n10: node("n10") };
    const changed = take(cluster(), message({ kind: "change", nodes }));
    expect(changed.nodes.map((one) => one.id)).toEqual(["n1", "n3", "n10"]);
  });

  it("keep events of the node that told them before, once each", () => {
    const old = event("n1", 1000, "started");
    const before = cluster({}, [old]);
    const after = take(
      before,
      message({ node: "n2", events: [event("n2", 900, "started"), old] }),
    );
    expect(after.events.map((one) => one.node)).toEqual(["n2", "n1"]);
  });
});

describe("what follows from them", () => {
  it("finds the leader of the newest term among those that answer", () => {
    const two = { n1: { role: "leader", term: 4 }, n2: { role: "leader", term: 5 } };
    expect(leaderOf(cluster(two))?.id).toBe("n2");
    expect(leaderOf(cluster({ n1: { reach: "down" } }))).toBeNull();
  });

  it("knows since when it leads from whoever noticed first", () => {
    const fields = { leader: "n1", term: 4, role: "follower" };
    const events = [
      event("n1", 500, "leader_changed", { ...fields, term: 3 }),
      event("n2", 900, "leader_changed", fields),
      event("n1", 1000, "leader_changed", fields),
    ];
    expect(leadsSince(cluster({}, events), node("n1"))).toBe(900);
    expect(leadsSince(cluster(), node("n1"))).toBeNull();
  });

  it("counts what a node has still to apply", () => {
    expect(lagOf(cluster({ n2: { applied_index: 60 } }), node("n2", { applied_index: 60 }))).toBe(40);
  });

  it("compares data wherever nodes passed the same entry, at whatever time", () => {
    const apart = cluster({ n2: { applied_index: 99, state_hash: "99" }, n3: { reach: "down" } });
    expect(apart.agreement).toBeNull();
    const change = { n2: { applied_index: 100, state_hash: "ab" }, n1: { applied_index: 120 } };
    const later = take(apart, message({ kind: "change", nodes: change }));
    expect(later.agreement).toEqual({ index: 100, nodes: ["n1", "n2"] });
  });

  it("calls no data the same that differ", () => {
    expect(cluster({ n2: { state_hash: "cd" } }).agreement?.nodes).toEqual(["n1", "n3"]);
  });
});

describe("the nodes whose data matches", () => {
  const at = (applied_index: number, ...matches: [string, number][]) => ({
    applied_index,
    state_hash: String(applied_index),
    peers: matches.map(([id, same_hash_index]) => ({ id, link: "up", match_index: 0, silent_ms: 0, same_hash_index })),
  });
  const busy = { n1: at(120, ["n2", 110], ["n3", 80]), n2: at(119, ["n3", 105]), n3: at(118) };

  it("include those that are never seen at the same entry", () => {
    expect(dataMatchOf(cluster(busy))).toEqual({ index: 105, nodes: ["n1", "n2", "n3"], others: [] });
  });

  it("name a responding node that was not compared, and none that is down", () => {
    expect(dataMatchOf(cluster({ n3: at(7) }))).toEqual({ index: 100, nodes: ["n1", "n2"], others: ["n3"] });
    const down = cluster({ ...busy, n3: { reach: "down" } });
    expect(dataMatchOf(down)).toEqual({ index: 110, nodes: ["n1", "n2"], others: [] });
  });

  it("exclude a node that matched earlier and differs now", () => {
    const differs = event("n1", 1000, "state_differs", { peer: "n3", index: 118 });
    expect(dataMatchOf(cluster(busy, [differs]))).toMatchObject({ nodes: ["n1", "n2"], others: ["n3"] });
  });
});

describe("roles", () => {
  const members = ["witness", "voter", "observer"].map((role, place) => ({
    id: `n${place + 1}`,
    client: "",
    voter: role !== "observer",
    role,
  }));

  it("take the size of the data from a node that holds it, even while the witness leads", () => {
    const led = cluster({ n1: { members, role: "leader", keys: 0 }, n2: { members }, n3: { members } });
    expect(leaderOf(led)?.id).toBe("n1");
    expect(dataReporterOf(led)?.id).toBe("n2");
  });
});
