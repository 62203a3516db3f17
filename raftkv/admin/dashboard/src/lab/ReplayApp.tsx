// Replays a saved run: the lab's page at the time selected with the slider.

import { useEffect, useMemo, useState } from "react";

import { LabFrame } from "./LabApp";
import { elapsed } from "./Panels";
import { type Replay, STEP_MS } from "./replay";
import type { LabLive } from "./state";

export function ReplayApp({ replay }: { replay: Replay }) {
  const { begin_ms, end_ms } = replay;
  const marks = useMemo(() => replay.marks(), [replay]);
  const [at_ms, go] = useState(marks[0]?.at_ms ?? begin_ms);
  const [isPlaying, play] = useState(false);
  const isOver = at_ms >= end_ms;

  useEffect(() => {
    if (!isPlaying) return undefined;
    const timer = window.setInterval(
      () => go((before) => Math.min(end_ms, before + STEP_MS)),
      STEP_MS,
    );
    return () => window.clearInterval(timer);
  }, [isPlaying, end_ms]);
  useEffect(() => {
    if (isOver) play(false);
  }, [isOver]);

  const share = (moment: number) => (100 * (moment - begin_ms)) / Math.max(1, end_ms - begin_ms);
  const time = `${elapsed(at_ms - begin_ms)} of ${elapsed(end_ms - begin_ms)}`;
  const next = marks.find((one) => one.at_ms > at_ms);
  const before = marks.findLast((one) => one.at_ms < at_ms);
  const jump = (event_ms: number) => go(replay.showing(event_ms));
  return (
    <LabFrame live={withoutPages(replay.at(at_ms))} source="replay" act={null} jump={jump}>
      <section className="player" aria-label="Playback">
        <button
          type="button"
          className="main"
          onClick={() => {
            if (isOver) go(begin_ms);
            play(!isPlaying);
          }}
        >
          {isPlaying ? "Pause" : "Play"}
        </button>
        <button type="button" aria-disabled={!before} onClick={() => before && go(before.at_ms)}>
          Back
        </button>
        <button type="button" aria-disabled={!next} onClick={() => next && go(next.at_ms)}>
          Next event
        </button>
        <div className="track">
          <input
            type="range"
            aria-label="Time"
            aria-valuetext={time}
            min={begin_ms}
            max={end_ms}
            step={STEP_MS}
            value={at_ms}
            onChange={(event) => go(Number(event.target.value))}
          />
          <svg viewBox="0 0 100 4" preserveAspectRatio="none" aria-hidden="true">
            {marks.map((one) => (
              <rect key={one.number} data-kind={one.kind} x={share(one.at_ms) - 0.3} width="0.6" height="4" />
            ))}
          </svg>
        </div>
        <output>{time}</output>
      </section>
    </LabFrame>
  );
}

/** Remove the links to the nodes' pages, which no longer exist. */
function withoutPages(live: LabLive): LabLive {
  const nodes = live.cluster.nodes.map((node) => ({ ...node, page: "" }));
  return { ...live, cluster: { ...live.cluster, nodes } };
}
