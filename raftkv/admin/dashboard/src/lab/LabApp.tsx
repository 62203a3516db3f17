// The lab's page: fault controls plus the views of a node's live page.

import { useCallback, useState } from "react";

import { ClusterPart, TITLES } from "../App";
import { Frame } from "../Frame";
import { useFeed } from "../live";
import { VIEWS, type View, useView } from "../route";
import { HealthBanner } from "../views/HealthBanner";
import { Faults, Checks, WriteRate, Scenarios, Narration } from "./Panels";
import { Ring } from "./Ring";
import { labHealthOf } from "./health";
import { LAB_START, type LabLive, advanceLab } from "./state";
import { type Act, type LabAction, send } from "./actions";

const LAB_VIEWS: readonly ["lab", ...View[]] = ["lab", ...VIEWS];
const LAB_TITLES: [string, string][] = [["lab", "Lab"], ...TITLES];

/** The page of a running lab. */
export function LabApp() {
  const live = useFeed(LAB_START, advanceLab, false);
  const [refusal, refuse] = useState("");
  const act = useCallback((action: LabAction) => void send(action).then(refuse), []);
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
            {hasEnded ? "The lab has ended." : "The lab is not responding."} Showing its last state.
          </p>
        )}
        {refusal && <p className="notice">Refused: {refusal}.</p>}
      </div>
    </LabFrame>
  );
}

interface Props {
  live: LabLive;
  source: string;
  act: Act;
  /** Seeks to a time; set only in a replay. */
  jump?: (at_ms: number) => void;
  /** Rendered at the top of the page. */
  children: React.ReactNode;
}

export function LabFrame({ live, source, act, jump, children }: Props) {
  const { cluster } = live;
  const isLive = live.isConnected && jump === undefined;
  const view = useView(LAB_VIEWS);
  return (
    <Frame name="raftkv lab" views={LAB_TITLES} view={view} source={source} isLive={isLive}>
      {children}
      {cluster.nodes.length > 0 && (
        <div className="fresh">
          <HealthBanner health={labHealthOf(live)} isBrief={view !== "cluster"} />
          {view === "lab" ? (
            <LabView live={live} act={act} jump={jump} />
          ) : (
            <ClusterPart view={view} live={live} />
          )}
        </div>
      )}
    </Frame>
  );
}

function LabView({ live, act, jump }: Pick<Props, "live" | "act" | "jump">) {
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
                ? "Click a link to cut it or a node to kill it. Click again to undo."
                : "You can cut links and kill nodes when the lab is idle."}
            </p>
          )}
          <Ring cluster={cluster} lab={lab} act={act} />
          <WriteRate lab={lab} />
        </section>
        {act !== null && <Faults cluster={cluster} lab={lab} act={act} />}
      </div>
      <div className="side">
        {act !== null && <Scenarios lab={lab} act={act} />}
        <Narration lab={lab} began_ms={began_ms} jump={jump} />
        {(act !== null || lab.checks.length > 0) && <Checks lab={lab} began_ms={began_ms} act={act} />}
        {live.isConnected && jump === undefined && (
          <p className="save">
            <a href="/api/lab/run" download="raftkv-lab.html">
              Save this run
            </a>{" "}
            as an HTML file that replays it offline.
            {!lab.recorded && " The recording is full and holds only the beginning."}
          </p>
        )}
      </div>
    </div>
  );
}
