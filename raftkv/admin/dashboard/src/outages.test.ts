import { describe, expect, it } from "vitest";

import type { Point } from "./chartData";
import type { ClusterEvent } from "./cluster";
import { outagesOf } from "./outages";
import { cluster, event } from "./samples";

const NOW = 60_000;
const LOST = { n1: { leader: "" }, n2: { leader: "" }, n3: { leader: "" } };

/** The seconds up to now: `L` has a leader, `-` has none, and a space has no point. */
function points(seconds: string): Point[] {
  return [...seconds].flatMap((mark, place) => {
    const from_ms = NOW - 1000 * (seconds.length - place);
    return mark === " " ? [] : [{ from_ms, to_ms: from_ms + 1000, isLeaderless: mark === "-" } as Point];
  });
}

function led(source: string, at_ms: number, leader: string, term: number, silent_ms = 0): ClusterEvent {
  return event(source, at_ms, "leader_changed", { role: source === leader ? "leader" : "follower", term, leader, silent_ms });
}

/** A follower of n1 loses it at `lost_ms` after 400 ms of silence, and sees n2 elected at `at_ms`. */
function election(source: string, lost_ms: number, at_ms: number): ClusterEvent[] {
  return [led(source, 0, "n1", 1), led(source, lost_ms, "", 1, 400), led(source, at_ms, "n2", 2, 999)];
}

function outages(seconds: string, ...events: ClusterEvent[]) {
  return outagesOf(cluster({}, events), points(seconds)).map((one) => [one.from_ms, one.to_ms, one.length]);
}

describe("an outage", () => {
  it("lasts from the old leader's last message to the election", () => {
    expect(outages("LLL--LL", ...election("n2", 56_900, 57_100))).toEqual([[56_500, 57_100, "exact"]]);
  });

  it("is timed although it began before the points", () => {
    expect(outages("---LL", ...election("n2", 10_400, 57_500))).toEqual([[10_000, 57_500, "exact"]]);
  });

  it("is found in the seconds that have no point yet", () => {
    expect(outages("LLL  ", ...election("n3", 58_900, 59_000))).toEqual([[58_500, 59_000, "exact"]]);
  });

  it("is not joined to an earlier one if a leader was heard between them", () => {
    expect(outages("L--  -L", ...election("n3", 58_600, 58_700))).toEqual([
      [54_000, 56_000, "about"],
      [58_200, 58_700, "exact"],
    ]);
    expect(outages("L----LL", ...election("n3", 58_600, 58_700))).toHaveLength(2);
  });

  it("is shown for each of several elections in a row", () => {
    const events = [...election("n3", 55_500, 55_600), led("n3", 57_000, "", 3, 10), led("n3", 57_020, "n1", 3)];
    expect(outages("LL---LL", ...events)).toEqual([
      [55_100, 55_600, "exact"],
      [56_990, 57_020, "exact"],
    ]);
  });

  it("is not timed by a node that was cut off, has restarted, or has a wrong clock", () => {
    const rough = [[56_000, 57_000, "about"]];
    expect(outages("LLLLLLLL-LLL", ...election("n3", 49_000, 56_500))).toEqual(rough);
    expect(outages("LLLLLLLL-LLL", ...election("n2", 56_400, 56_500).slice(1))).toEqual(rough);
    expect(outages("LLLLLLLL-LLL", ...election("n2", 51_400, 51_500))).toEqual(rough);
  });

  it("is not made of a follower that finds its leader again", () => {
    expect(outages("", led("n3", 0, "n1", 1), led("n3", 900, "", 1, 400), led("n3", 2000, "n1", 1))).toEqual([]);
  });

  it("may be longer if it borders on a time without points", () => {
    expect(outages("--L-      L")).toEqual([
      [49_000, 51_000, "least"],
      [52_000, 53_000, "least"],
    ]);
  });

  it("goes on only while no node knows a leader", () => {
    expect(outagesOf(cluster(LOST), points("L- -"))).toEqual([
      { from_ms: 57_000, to_ms: NOW, length: "about", isOngoing: true },
    ]);
    expect(outagesOf(cluster(), points("L-"))[0]?.isOngoing).toBeUndefined();
  });
});
