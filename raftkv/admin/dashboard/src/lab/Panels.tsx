// The lab's panels: node faults, write rate, scenarios, narration and check results.

import { useEffect, useState } from "react";

import type { Cluster } from "../cluster";
import { count } from "../format";
import { isHeld } from "./Ring";
import { rateOf } from "./health";
import type { Lab, CheckResult, Sentence } from "./state";
import type { Act } from "./actions";

const FAULTS: [kind: string, name: string, meaning: string][] = [
  ["kill", "Kill", "Kill the process (SIGKILL)"],
  ["freeze", "Freeze", "Suspend the process (SIGSTOP)"],
  ["slow", "Slow", "Delay its messages by 100 ms in each direction"],
  ["disk", "Fill disk", "Leave no space for its log"],
  ["clock", "Clock +1 h", "Set its clock an hour ahead"],
];

export function Faults({ cluster, lab, act }: { cluster: Cluster; lab: Lab; act: Act }) {
  const isFree = lab.mode === "free";
  return (
    <section className="card" aria-labelledby="faults">
      <h2 id="faults">Node faults</h2>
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
        {isFree ? "Press again to undo. " : "Available when the lab is idle. "}
        {lab.held.length > 0 && (
          <button type="button" onClick={() => act?.({ wish: "mend" })}>
            Revert all faults
          </button>
        )}
      </p>
    </section>
  );
}

export function WriteRate({ lab }: { lab: Lab }) {
  const most = Math.max(8, ...lab.pulse);
  const bar = 100 / Math.max(1, lab.pulse.length);
  return (
    <figure className="pulse">
      <figcaption>
        Writes acknowledged <b>{count(rateOf(lab))} per second</b>
      </figcaption>
      <svg viewBox="0 0 100 16" preserveAspectRatio="none" aria-hidden="true">
        {lab.pulse.map((value, place) => {
          const height = (16 * value) / most;
          return <rect key={place} x={place * bar} y={16 - height} width={bar * 0.7} height={height} />;
        })}
      </svg>
      <small>
        The last 15 seconds. Since the start: {count(lab.acknowledged)} acknowledged,{" "}
        {count(lab.refused)} refused, {count(lab.unknown)} with unknown outcome.
      </small>
    </figure>
  );
}

const STEPS: Partial<Record<Lab["mode"], string>> = {
  free: "Press Next to start it. Your manual faults are reverted first.",
  starting: "The cluster is starting.",
  scenario: "The scenario is running and will pause at the next step.",
  judging: "The checks are running.",
  held: "The scenario is paused. Press Next to continue.",
};

export function Scenarios({ lab, act }: { lab: Lab; act: Act }) {
  const [chosen, choose] = useState("");
  // A manual selection applies once; after that, preselect the next scenario.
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

export function Checks({ lab, began_ms, act }: { lab: Lab; began_ms: number; act: Act }) {
  const { checks } = lab;
  const lastCheck = lab.story.findLast((one) => one.kind === "kept" || one.kind === "broken");
  const hasPassed = checks.every((one) => one.problems.length === 0);
  return (
    <section className="card" aria-labelledby="promises">
      <h2 id="promises">
        {checks.length === 0
          ? "Consistency checks"
          : hasPassed
            ? "All checks passed"
            : "A check failed"}{" "}
        {lastCheck && checks.length > 0 && <small>at {elapsed(lastCheck.at_ms - began_ms)}</small>}
      </h2>
      {checks.length > 0 && (
        <ul className="promises">
          {checks.map((one) => (
            <CheckLine key={one.promise} check={one} />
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
            {checks.length === 0 ? "Run checks" : "Run checks again"}
          </button>{" "}
          Reverts all faults, then compares every node's data with the clients' replies.
        </p>
      )}
    </section>
  );
}

function CheckLine({ check }: { check: CheckResult }) {
  const hasPassed = check.problems.length === 0;
  return (
    <li data-level={hasPassed ? "good" : "bad"}>
      <b>{hasPassed ? "Passed" : "Failed"}</b> {check.promise}
      {check.problems.map((problem) => (
        <small key={problem}>{problem}</small>
      ))}
    </li>
  );
}

const FAULT_KINDS = new Set(["hurt", "silence", "broken", "stop"]);

export function Narration(props: { lab: Lab; began_ms: number; jump?: (at_ms: number) => void }) {
  const { lab, began_ms, jump } = props;
  const told = [...lab.story].reverse();
  return (
    <section className="card told" aria-labelledby="told">
      <h2 id="told">Events and explanations</h2>
      <div className="log" role="log" tabIndex={0} aria-labelledby="told">
        <ol className="story">
          {told.map((one) => (
            <li key={one.number} data-kind={FAULT_KINDS.has(one.kind) ? "fault" : one.kind}>
              <When sentence={one} began_ms={began_ms} jump={jump} />
              <span>
                {capital(one.text)}
                {one.why && <small>{one.why}</small>}
              </span>
            </li>
          ))}
        </ol>
      </div>
      {told.length === 0 && <p className="nothing">No events yet.</p>}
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

/** Capitalize a sentence, unless it starts with a node id. */
function capital(text: string): string {
  return /^n\d/.test(text) ? text : text.charAt(0).toUpperCase() + text.slice(1);
}

