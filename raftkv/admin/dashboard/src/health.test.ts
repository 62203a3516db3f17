import { expect, it } from "vitest";

import { healthOf } from "./health";
import { HEALTHY, cluster } from "./samples";

it("shows the node's verdict, whatever the reports say", () => {
  expect(healthOf(cluster({ n2: { disk_full: true } }), true)).toEqual({
    level: "good",
    headline: "All is well",
    detail: "n1 is the leader. The cluster can tolerate 1 more failure.",
    notes: [],
  });
  const verdict = { ...HEALTHY, level: "unhealthy" as const, problem: "no leader", outlook: "Wait." };
  expect(healthOf({ ...cluster(), verdict }, true)).toMatchObject({
    level: "bad",
    headline: "No writes: no leader",
    detail: "Wait.",
  });
});

it("is not good without a current verdict", () => {
  expect(healthOf(cluster(), false).level).toBe("bad");
  expect(healthOf({ ...cluster(), verdict: null }, true).level).toBe("warning");
  expect(healthOf({ ...cluster(), verdict: undefined }, true).headline).toMatch(/^n1 is too old/);
});
