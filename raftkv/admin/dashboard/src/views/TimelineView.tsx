// The Timeline view: cluster events, newest first.

import { useState } from "react";

import type { Cluster } from "../cluster";
import { clock, duration } from "../format";
import { type Kind, timeline } from "../timeline";

const CHOICES: [Kind | "all", string][] = [
  ["all", "All"],
  ["election", "Elections"],
  ["fault", "Faults"],
  ["member", "Members"],
  ["snapshot", "Snapshots"],
  ["node", "Starts and links"],
];

export function TimelineView({ cluster }: { cluster: Cluster }) {
  const [chosen, choose] = useState<Kind | "all">("all");
  const events = timeline(cluster).filter((one) => chosen === "all" || one.kind === chosen);
  return (
    <section className="card" aria-labelledby="timeline">
      <h2 id="timeline">Events</h2>
      <div className="choices" role="group" aria-label="Show">
        {CHOICES.map(([kind, name]) => (
          <button
            key={kind}
            type="button"
            aria-pressed={kind === chosen}
            onClick={() => choose(kind)}
          >
            {name}
          </button>
        ))}
      </div>
      {events.length === 0 ? (
        <p className="nothing">No such events since the nodes started.</p>
      ) : (
        <ol className="story">
          {events.map((one) => (
            <li key={one.key} data-kind={one.kind}>
              <time dateTime={new Date(one.at_ms).toISOString()}>
                {clock(one.at_ms, cluster.at_ms)}
              </time>
              <span>{one.text}</span>
              <small>{duration(cluster.at_ms - one.at_ms)} ago</small>
            </li>
          ))}
        </ol>
      )}
    </section>
  );
}
