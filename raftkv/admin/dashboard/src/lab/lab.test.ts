import { describe, expect, it } from "vitest";

import { labHealthOf, rateOf } from "./health";
import { Replay, STEP_MS, unpack } from "./replay";
import { LINE, heightOf, notesAt, pairsOf, spotsOf } from "./ringGeometry";
import { both, labMessage, live, sentence } from "./samples";
import { LAB_START, advanceLab, linkBetween } from "./state";

describe("one glance at the lab", () => {
  it("shows the verdict on the cluster, while it is current", () => {
    expect(labHealthOf(live())).toMatchObject({ level: "good", headline: "All is well" });
    expect(labHealthOf({ ...live(), isConnected: false }).level).toBe("bad");
  });

  it("tells of a broken promise before anything else", () => {
    const checks = [{ promise: "nothing is lost", problems: ["something is"] }];
    expect(labHealthOf(live({ checks })).headline).toBe("A check failed");
  });
});

describe("what is drawn", () => {
  it("knows a cable that is cut in one direction", () => {
    const { lab } = live({ cut: [["n1", "n2"], ...both("n2", "n3")], slow: [["n1", "n3"]] });
    expect(linkBetween(lab, "n2", "n1")).toBe("one-way");
    expect(linkBetween(lab, "n2", "n3")).toBe("cut");
    expect(linkBetween(lab, "n3", "n1")).toBe("slow");
  });

  it("has a cable for each pair, and all nodes in the picture", () => {
    expect(pairsOf(["n1", "n2", "n3"])).toHaveLength(3);
    for (const spots of [spotsOf(3), spotsOf(5)]) {
      for (const spot of spots) {
        // Three lines, each with its height.
        const first = notesAt(spot, 3);
        expect(first).toBeGreaterThan(12);
        expect(first + 2 * LINE).toBeLessThan(heightOf(spots));
      }
    }
  });

  it("counts writes from the first one on", () => {
    expect(rateOf(live({ pulse: [0, 0, 10, 0] }).lab)).toBe(20);
    expect(rateOf(live({ pulse: [] }).lab)).toBe(0);
  });
});

describe("the story", () => {
  it("changes from a number on", () => {
    const first = advanceLab(LAB_START, labMessage({}, [sentence(1, "a"), sentence(2, "b")]));
    const second = advanceLab(first, labMessage({}, [sentence(2, "b, because"), sentence(3, "c")]));
    expect(second.lab.story.map((one) => one.text)).toEqual(["a", "b, because", "c"]);
    expect(advanceLab(second, labMessage()).lab.story).toBe(second.lab.story);
  });
});

describe("a connection that comes back", () => {
  const event = { id: "n1/1/1", node: "n1", at_ms: 1, name: "started", fields: {} };
  const before = advanceLab(LAB_START, { ...labMessage({}, [sentence(1, "a")]), events: [event] });

  it("goes on with the same lab", () => {
    const again = advanceLab(before, { ...labMessage({}, [sentence(1, "a")]), kind: "snapshot" });
    expect(again.cluster.events).toHaveLength(1);
  });

  it("forgets everything where another lab answers", () => {
    const other = { ...sentence(1, "b"), at_ms: 99_000 };
    const again = advanceLab(before, { ...labMessage({}, [other]), kind: "snapshot" });
    expect(again.cluster.events).toHaveLength(0);
    expect(again.lab.story).toEqual([other]);
  });
});

describe("a saved run", () => {
  const messages = Array.from({ length: 130 }, (_, place) =>
    labMessage({ acknowledged: place }, [sentence(place + 1, `${place}`)], 1000 + 250 * place),
  );

  it("shows any moment, forwards and backwards", () => {
    const replay = new Replay(messages);
    for (const place of [120, 3, 99, 100, 101, 0, 129]) {
      const { lab } = replay.at(1000 + 250 * place + 10);
      expect([lab.acknowledged, lab.story.length]).toEqual([place, place + 1]);
    }
    expect(replay.at(0).lab.acknowledged).toBe(0);
  });

  it("marks the moments that show each event, which is sent after it happened", () => {
    const replay = new Replay([labMessage({}, [], 900), labMessage({}, [sentence(1, "cut")], 1150)]);
    expect(replay.marks().map((one) => replay.at(one.at_ms).lab.story.length)).toEqual([1]);
  });

  it("can be gone through to its last message, in whole steps", () => {
    const times = [1000, 1250, 1507];
    const replay = new Replay(
      times.map((at_ms, place) => labMessage({ acknowledged: place }, [], at_ms)),
    );
    expect((replay.end_ms - replay.begin_ms) % STEP_MS).toBe(0);
    expect(replay.at(replay.end_ms).lab.acknowledged).toBe(2);
  });

  it("comes out as it was packed", async () => {
    const lines = messages.slice(0, 2).map((one) => `${JSON.stringify(one)}\n`);
    const stream = new Blob(lines).stream().pipeThrough(new CompressionStream("gzip"));
    const packed = new Uint8Array(await new Response(stream).arrayBuffer());
    const text = btoa(String.fromCharCode(...packed));
    expect(await unpack(`${text}\n`)).toEqual(messages.slice(0, 2));
  });
});
