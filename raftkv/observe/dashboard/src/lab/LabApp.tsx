// The page of a lab: what one can do to the cluster, and the views that every node has.

import { useCallback, useState } from "react";

import { ClusterPart, TITLES } from "../App";
import { Frame } from "../Frame";
import { useFeed } from "../live";
import { VIEWS, type View, useView } from "../route";
import { Verdict } from "../views/Verdict";
import { Faults, Promises, Pulse, Scenarios, Story } from "./Parts";
import { Ring } from "./Ring";
import { judgeLab } from "./health";
import { LAB_START, type LabLive, advanceLab } from "./state";
import { type Act, type Wish, send } from "./wishes";

const LAB_VIEWS: readonly ["lab", ...View[]] = ["lab", ...VIEWS];
const LAB_TITLES: [string, string][] = [["lab", "Lab"], ...TITLES];

/** The lab as it runs. */
export function LabApp() {
  const live = useFeed(LAB_START, advanceLab, false);
  const [refusal, refuse] = useState("");
  const act = useCallback((wish: Wish) => void send(wish).then(refuse), []);
  const { isConnected, cluster } = live;
  const hasEnded = live.lab.mode === "ended";
  const isOver = hasEnded || live.lab.mode === "failed";
  return (
    <LabFrame
      live={live}
      source={isConnected ? "live" : "not connected"}
      act={isConnected && !isOver ? act : null}
    >
      <div role="status" className="notices">
        {!isConnected && cluster.at_ms > 0 && (
          <p className="notice">
            {hasEnded ? "The lab has ended." : "The lab does not answer."} This is how it was.
          </p>
        )}
        {refusal && <p className="notice">Not done: {refusal}.</p>}
      </div>
    </LabFrame>
  );
}

interface Props {
  live: LabLive;
  source: string;
  act: Act;
  /** Goes to a moment, where that is possible. */
  jump?: (at_ms: number) => void;
  /** Above everything else. */
  children: React.ReactNode;
}

export function LabFrame({ live, source, act, jump, children }: Props) {
  const { cluster, lab } = live;
  const isLive = live.isConnected && jump === undefined;
  const view = useView(LAB_VIEWS);
  return (
    <Frame name="raftkv lab" views={LAB_TITLES} view={view} source={source} isLive={isLive}>
      {children}
      {cluster.nodes.length > 0 && (
        <div className="fresh">
          <Verdict health={judgeLab(cluster, lab)} />
          {view === "lab" ? (
            <Bench live={live} act={act} jump={jump} />
          ) : (
            <ClusterPart view={view} live={live} />
          )}
        </div>
      )}
    </Frame>
  );
}

function Bench({ live, act, jump }: Pick<Props, "live" | "act" | "jump">) {
  const { cluster, lab } = live;
  const began_ms = lab.story[0]?.at_ms ?? cluster.at_ms;
  return (
    <div className="bench">
      <div className="side">
        <section className="card drawn" aria-labelledby="drawn">
          <h2 id="drawn">The cluster</h2>
          {act !== null && (
            <p className="legend">
              {lab.mode === "free"
                ? "Click a cable to cut it and a node to kill it; again, to mend it."
                : "You can cut cables and kill nodes as soon as nothing else goes on."}
            </p>
          )}
          <Ring cluster={cluster} lab={lab} act={act} />
          <Pulse lab={lab} />
        </section>
        {act !== null && <Faults cluster={cluster} lab={lab} act={act} />}
      </div>
      <div className="side">
        {act !== null && <Scenarios lab={lab} act={act} />}
        <Story lab={lab} began_ms={began_ms} jump={jump} />
        {(act !== null || lab.verdict.length > 0) && <Promises lab={lab} began_ms={began_ms} act={act} />}
        {live.isConnected && jump === undefined && (
          <p className="save">
            <a href="/api/lab/run" download="raftkv-lab.html">
              Save this run
            </a>{" "}
            as a page that replays it anywhere, without a server.
            {!lab.recorded && " The recording is full and holds only the beginning."}
          </p>
        )}
      </div>
    </div>
  );
}
