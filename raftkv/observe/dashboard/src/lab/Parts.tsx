// The cards of the lab beside the drawing: what can be broken, the clients, the scenarios, the
// story and the verdict.

import { useEffect, useState } from "react";

import type { Cluster } from "../cluster";
import { count } from "../format";
import { isHeld } from "./Ring";
import { rateOf } from "./health";
import type { Lab, Promised, Sentence } from "./state";
import type { Act } from "./wishes";

const FAULTS: [kind: string, name: string, meaning: string][] = [
  ["kill", "Kill", "End its process, as a crash does"],
  ["freeze", "Freeze", "Stop its process without ending it"],
  ["slow", "Slow", "Every message to and from it takes 100 ms longer"],
  ["disk", "Fill disk", "Leave no space for its log"],
  ["clock", "Clock +1 h", "Set its clock an hour ahead"],
];

export function Faults({ cluster, lab, act }: { cluster: Cluster; lab: Lab; act: Act }) {
  const isFree = lab.mode === "free";
  return (
    <section className="card" aria-labelledby="faults">
      <h2 id="faults">Break a node</h2>
      <table className="faults">
        <tbody>
          {cluster.nodes.map((node) => (
            <tr key={node.id}>
              <th scope="row">{node.id}</th>
              <td>
                {FAULTS.map(([kind, name, meaning]) => {
                  const isBroken = isHeld(lab, kind, node.id);
                  return (
                    <button
                      key={kind}
                      type="button"
                      title={meaning}
                      aria-pressed={isBroken}
                      aria-disabled={!isFree}
                      aria-label={`${name}: ${node.id}`}
                      onClick={() => act?.({ wish: "fault", kind, node: node.id, broken: !isBroken })}
                    >
                      {name}
                    </button>
                  );
                })}
              </td>
            </tr>
          ))}
        </tbody>
      </table>
      <p className="legend">
        {isFree ? "Press again to take it back. " : "You can do this as soon as nothing else goes on. "}
        {lab.held.length > 0 && (
          <button type="button" onClick={() => act?.({ wish: "mend" })}>
            Mend everything
          </button>
        )}
      </p>
    </section>
  );
}

export function Pulse({ lab }: { lab: Lab }) {
  const most = Math.max(8, ...lab.pulse);
  const bar = 100 / Math.max(1, lab.pulse.length);
  return (
    <figure className="pulse">
      <figcaption>
        Writes acknowledged <b>{count(rateOf(lab))} a second</b>
      </figcaption>
      <svg viewBox="0 0 100 16" preserveAspectRatio="none" aria-hidden="true">
        {lab.pulse.map((value, place) => {
          const height = (16 * value) / most;
          return <rect key={place} x={place * bar} y={16 - height} width={bar * 0.7} height={height} />;
        })}
      </svg>
      <small>
        The last 15 seconds. Since the start: {count(lab.acknowledged)} acknowledged,{" "}
        {count(lab.refused)} refused, {count(lab.unknown)} of unknown fate.
      </small>
    </figure>
  );
}

const STEPS: Partial<Record<Lab["mode"], string>> = {
  free: "Next begins it. What you have broken is mended first.",
  starting: "The cluster is starting.",
  scenario: "It goes on by itself until there is something to see.",
  judging: "Everything is being compared.",
  held: "Look around as long as you like. Next goes on.",
};

export function Scenarios({ lab, act }: { lab: Lab; act: Act }) {
  const [chosen, choose] = useState("");
  // What was chosen counts once; then comes what follows.
  useEffect(() => choose(lab.following), [lab.following]);
  const isFree = lab.mode === "free";
  const shown = isFree ? chosen || lab.scenarios[0]?.[0] || "" : lab.scenario;
  const isReady = isFree || lab.mode === "held";
  return (
    <section className="card shown" aria-labelledby="scenarios">
      <h2 id="scenarios">Scenarios</h2>
      <div className="steps">
        <select
          aria-label="Scenario"
          value={shown}
          disabled={!isFree}
          onChange={(event) => choose(event.target.value)}
        >
          {lab.scenarios.map(([name, title], place) => (
            <option key={name} value={name}>
              {place + 1}. {title}
            </option>
          ))}
        </select>
        <button
          type="button"
          className="main"
          aria-disabled={!isReady}
          onClick={() => act?.(isFree ? { wish: "next", scenario: shown } : { wish: "next" })}
        >
          Next
        </button>
      </div>
      <p className="legend" role="status">
        {STEPS[lab.mode]}
      </p>
    </section>
  );
}

export function Promises({ lab, began_ms, act }: { lab: Lab; began_ms: number; act: Act }) {
  const { verdict } = lab;
  const judged = lab.story.findLast((one) => one.kind === "kept" || one.kind === "broken");
  const isKept = verdict.every((one) => one.problems.length === 0);
  return (
    <section className="card" aria-labelledby="promises">
      <h2 id="promises">
        {verdict.length === 0
          ? "Was every promise kept?"
          : isKept
            ? "Every promise was kept"
            : "A promise was broken"}{" "}
        {judged && verdict.length > 0 && <small>until {elapsed(judged.at_ms - began_ms)}</small>}
      </h2>
      {verdict.length > 0 && (
        <ul className="promises">
          {verdict.map((one) => (
            <Line key={one.promise} promised={one} />
          ))}
        </ul>
      )}
      {act !== null && (
        <p className="legend">
          <button
            type="button"
            aria-disabled={lab.mode !== "free"}
            onClick={() => act({ wish: "judge" })}
          >
            {verdict.length === 0 ? "Compare everything" : "Compare again"}
          </button>{" "}
          Mends what is broken, reads every node, and checks what the clients were told.
        </p>
      )}
    </section>
  );
}

function Line({ promised }: { promised: Promised }) {
  const isKept = promised.problems.length === 0;
  return (
    <li data-level={isKept ? "good" : "bad"}>
      <b>{isKept ? "Kept" : "Broken"}</b> {promised.promise}
      {promised.problems.map((problem) => (
        <small key={problem}>{problem}</small>
      ))}
    </li>
  );
}

const LOUD = new Set(["hurt", "silence", "broken", "stop"]);

export function Story(props: { lab: Lab; began_ms: number; jump?: (at_ms: number) => void }) {
  const { lab, began_ms, jump } = props;
  const told = [...lab.story].reverse();
  return (
    <section className="card told" aria-labelledby="told">
      <h2 id="told">What happened, and why</h2>
      <div className="log" role="log" tabIndex={0} aria-labelledby="told">
        <ol className="story">
          {told.map((one) => (
            <li key={one.number} data-kind={LOUD.has(one.kind) ? "fault" : one.kind}>
              <When sentence={one} began_ms={began_ms} jump={jump} />
              <span>
                {capital(one.text)}
                {one.why && <small>{one.why}</small>}
              </span>
            </li>
          ))}
        </ol>
      </div>
      {told.length === 0 && <p className="nothing">Nothing yet.</p>}
    </section>
  );
}

function When(props: { sentence: Sentence; began_ms: number; jump?: (at_ms: number) => void }) {
  const { sentence, began_ms, jump } = props;
  const time = elapsed(sentence.at_ms - began_ms);
  if (jump === undefined) return <time>{time}</time>;
  return (
    <button type="button" aria-label={`Go to ${time}`} onClick={() => jump(sentence.at_ms)}>
      {time}
    </button>
  );
}

/** Minutes and seconds since the beginning. */
export function elapsed(ms: number): string {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  return `${Math.floor(seconds / 60)}:${String(seconds % 60).padStart(2, "0")}`;
}

/** Names of nodes stay as they are. */
function capital(text: string): string {
  return /^n\d/.test(text) ? text : text.charAt(0).toUpperCase() + text.slice(1);
}

