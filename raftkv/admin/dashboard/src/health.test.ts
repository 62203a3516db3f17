import { describe, expect, it } from "vitest";

import type { Node } from "./cluster";
import { assessHealth } from "./health";
import { cluster, event } from "./samples";

function titles(changes: Record<string, Partial<Node>>): string[] {
  return assessHealth(cluster(changes)).alarms.map((alarm) => alarm.title);
}

describe("the verdict", () => {
  it("is good where nothing is wrong", () => {
    const health = assessHealth(cluster());
    expect(health).toMatchObject({ level: "good", headline: "All is well", spare: 1, alarms: [] });
    expect(health.detail).toContain("can tolerate 1 more failure");
  });

  it("warns while the cluster works without a node", () => {
    const health = assessHealth(cluster({ n3: { reach: "down" } }));
    expect(health).toMatchObject({ level: "warning", spare: 0 });
    expect(health.detail).toContain("2 of 3 voters are up");
  });

  it("says that there is no leader, and that there will be one", () => {
    const health = assessHealth(cluster({ n1: { role: "follower" } }));
    expect(health).toMatchObject({ level: "bad", spare: 1 });
    expect(health.headline).toContain("No leader");
  });

  it("says how many nodes are missing for a majority", () => {
    const health = assessHealth(cluster({ n2: { reach: "down" }, n3: { reach: "silent" } }));
    expect(health).toMatchObject({ level: "bad", spare: null });
    expect(health.detail).toContain("restart one of them");
  });

  it("does not count a learner, nor a node whose disk is new", () => {
    const members = ["n1", "n2", "n3"].map((id) => ({ id, client: "", voter: id !== "n3", role: id === "n3" ? "learner" : "voter" }));
    const all = { n1: { members }, n2: { members }, n3: { members } };
    expect(assessHealth(cluster(all)).spare).toBe(0);
    expect(assessHealth(cluster({ n3: { admitted: false } })).spare).toBe(0);
  });

  it("names whom a new cluster waits for", () => {
    const waiting = { role: "follower", leader: "", waiting_for: ["n3"] };
    const health = assessHealth(cluster({ n1: waiting, n2: waiting, n3: { reach: "down", known: false } }));
    expect(health.detail).toContain("Start n3");
  });
});

describe("a node that has not reported yet", () => {
  const follower = { role: "follower", leader: "n2" };
  const health = (reach: "asked" | "silent") =>
    assessHealth(cluster({ n1: follower, n2: { known: false, reach }, n3: { known: false, reach } }));

  it("counts, and may lead", () => {
    expect(health("asked").detail).toMatch(/^n2 is the leader\. All 3/);
  });

  it("does not count once its report is overdue", () => {
    expect(health("silent")).toMatchObject({ level: "bad", spare: null });
  });
});

describe("during an upgrade", () => {
  it("says which node has which version", () => {
    expect(titles({ n3: { version: "0.9.0" } })).toEqual([
      "The nodes run different versions: 1.0.0 on n1 and n2, 0.9.0 on n3",
    ]);
  });
});

describe("alarms", () => {
  it("name the node and what is wrong with it", () => {
    expect(titles({ n2: { reach: "silent", heard_ms: 50_000 } })[0]).toMatch(/^n2 is connected but/);
    expect(titles({ n2: { disk_full: true } })).toEqual(["The disk of n2 is full"]);
    expect(titles({ n2: { disk_free_bytes: 1e8 } })[0]).toContain("100 MB");
    expect(titles({ n2: { applied_index: 0 }, n1: { commit_index: 20_000 } })).toContain(
      "n2 is 20,000 entries behind",
    );
  });

  it("say why a node was not reached, where that is known", () => {
    const peers = [{ id: "n3", link: "[Errno 111] Connection refused", match_index: 0, silent_ms: 0, same_hash_index: 0 }];
    const [alarm] = assessHealth(cluster({ n1: { peers }, n3: { reach: "down" } })).alarms;
    expect(alarm?.remedy).toMatch(/^n1 could not connect: Connection refused\. Unless/);
    expect(assessHealth(cluster({ n3: { reach: "down" } })).alarms[0]?.remedy).toMatch(/^Unless/);
  });

  it("tell a cut between two nodes from a dead node", () => {
    const peers = (id: string) => [{ id, link: "refused", match_index: 0, silent_ms: 0, same_hash_index: 0 }];
    expect(titles({ n2: { peers: peers("n3") }, n3: { peers: peers("n2") } })).toEqual([
      "n2 and n3 cannot reach each other",
    ]);
  });

  it("warn before the data reaches its limit", () => {
    const limit = { dataset_bytes_max: 1000 };
    expect(assessHealth(cluster({ n1: { ...limit, dataset_bytes: 950 } })).level).toBe("warning");
    expect(assessHealth(cluster({ n1: { ...limit, dataset_bytes: 1000 } })).level).toBe("bad");
  });

  it("ignore what eviction can free", () => {
    const rule = { db: 1, prefix: "", bytes_max: 1000, used_bytes: 900, keys: 3, hits: 0, misses: 0, evicted_keys: 0 };
    const n2 = { dataset_bytes_max: 1000, dataset_bytes: 1100, caches: [rule] };
    const level = (more: object) => assessHealth(cluster({ n1: { ...n2, ...more }, n2 })).level;
    expect(level({ evictable_bytes: 900 })).toBe(assessHealth(cluster({})).level);
    expect(level({ evictable_bytes: 150, warnings: { maxmemory: "is near" } })).toBe("warning");
    expect(level({ dataset_full: true })).toBe("bad");
    expect(level({ evictable_bytes: 900, caches: [] })).toBe("good");
  });

  it("name each database that is near its limit, once", () => {
    const databases = [
      { db: 1, used_bytes: 899, bytes_max: 1000 },
      { db: 2, used_bytes: 900, bytes_max: 1000 },
      { db: 3, used_bytes: 1000, bytes_max: 1000 },
      { db: 4, used_bytes: 5000, bytes_max: 0 },
    ];
    const node = { databases, warnings: { database_limit: "database 2 has 900 bytes" } };
    expect(titles({ n1: node, n2: node }).map((title) => title.split(":")[0])).toEqual([
      "Database 2 is close to its limit",
      "Database 3 has reached its limit",
    ]);
  });

  it("show what nodes report, also of unknown kinds, and nothing twice", () => {
    const warnings = { certificate: "the CA ends in 2 days", peer: "cannot reach n3" };
    const { alarms } = assessHealth(cluster({ n1: { warnings }, n2: { warnings: { ...warnings, fan: "too hot" } } }));
    expect(alarms.map((alarm) => [alarm.title, alarm.remedy])).toEqual([
      ["A certificate needs attention on n1 and n2", "The CA ends in 2 days."],
      ["A warning from n2", "Too hot."],
    ]);
  });

  it("remember a node with other data until it is started again", () => {
    const differs = event("n1", 1000, "state_differs", { peer: "n3", index: 7 });
    expect(assessHealth(cluster({}, [differs])).alarms).toHaveLength(1);
    expect(assessHealth(cluster({}, [differs, event("n3", 2000, "started")])).alarms).toEqual([]);
  });
});
