// The newest entries of every node's log, side by side.

import { useSyncExternalStore } from "react";

import { type Cluster, type Node, isAlive, shownRoleOf, lagOf } from "../cluster";
import { count, plural } from "../format";
import { type Entry, type Stage, type Tails, tailsOf } from "../logTails";

// The number of entries that a node reports (raftkv/admin/live.py).
const WIDTH = 20;
const WIDTH_NARROW = 5;
const NARROW = "(max-width: 46rem)";

const STAGES: [Stage, string][] = [
  ["received", "in memory"],
  ["durable", "on the node's disk"],
  ["committed", "stored on a majority"],
  ["applied", "applied to the node's data"],
];

function subscribe(changed: () => void): () => void {
  const narrow = window.matchMedia(NARROW);
  narrow.addEventListener("change", changed);
  return () => narrow.removeEventListener("change", changed);
}

export function ReplicationView({ cluster }: { cluster: Cluster }) {
  const isNarrow = useSyncExternalStore(subscribe, () => window.matchMedia(NARROW).matches);
  const shown = tailsOf(cluster, isNarrow ? WIDTH_NARROW : WIDTH);
  const { indexes } = shown;
  return (
    <section className="card" aria-labelledby="logs">
      <h2 id="logs">Latest log entries</h2>
      <p className="legend">
        A write is an entry in the leader's log, which the followers replicate. Each square is one
        entry, labelled with its term; the newest is on the right.
      </p>
      <ul className="stages">
        {STAGES.map(([stage, meaning]) => (
          <li key={stage}>
            <span className="entry" data-stage={stage} aria-hidden="true" />
            <b>{stage}</b>: {meaning}
          </li>
        ))}
      </ul>
      {indexes.length === 0 ? (
        <p className="nothing">The logs are empty.</p>
      ) : (
        <div className="scroll tails">
          <table>
            <thead>
              <tr>
                <th scope="col">Node</th>
                {indexes.map((index, place) => (
                  <th key={index} scope="col">
                    <span className={isLabelled(place, indexes.length) ? "" : "hidden"}>
                      {count(index)}
                    </span>
                  </th>
                ))}
              </tr>
            </thead>
            <tbody>
              {cluster.nodes.map((node) => (
                <tr key={node.id}>
                  <th scope="row">
                    {node.id}
                    <small>{isAlive(node) ? shownRoleOf(cluster, node) : ""}</small>
                  </th>
                  <Tail cluster={cluster} node={node} tails={shown} />
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
    </section>
  );
}

function Tail({ cluster, node, tails }: { cluster: Cluster; node: Node; tails: Tails }) {
  const { indexes } = tails;
  const tail = tails.tails.find((one) => one.node.id === node.id);
  if (tail === undefined || tail.missing > 0) {
    const behind = `${plural(lagOf(cluster, node), "entry", "entries")} behind`;
    return (
      <td colSpan={indexes.length} className="far">
        {tail === undefined ? "not responding" : behind}
      </td>
    );
  }
  return tail.entries.map((entry, place) => (
    <td key={indexes[place]}>
      <Square entry={entry} />
    </td>
  ));
}

/** The first index and the last one are enough to read the row. */
function isLabelled(place: number, length: number): boolean {
  return place === length - 1 || (place === 0 && length > 4);
}

function Square({ entry }: { entry: Entry | null }) {
  if (entry === null) {
    return <span className="entry" role="img" data-stage="none" aria-label="no entry yet" />;
  }
  const disputed = entry.isDisputed ? "; another node has a different entry here" : "";
  const about = `Entry ${count(entry.index)}, term ${entry.term}: ${entry.stage}, ${entry.content}${disputed}`;
  return (
    <span
      className="entry"
      role="img"
      data-stage={entry.stage}
      data-disputed={entry.isDisputed}
      aria-label={about}
      title={about}
    >
      {entry.term}
    </span>
  );
}
