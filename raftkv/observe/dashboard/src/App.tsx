import { Suspense, lazy, useEffect, useState } from "react";

import { Frame } from "./Frame";
import { judge } from "./health";
import { type Live, useLive } from "./live";
import type { Credentials } from "./login";
import { LoginForm } from "./LoginForm";
import { VIEWS, type View, useView } from "./route";
import { ClusterView } from "./views/ClusterView";
import { NowView } from "./views/NowView";
import { Notices } from "./views/Notices";
import { ReplicationView } from "./views/ReplicationView";
import { TimelineView } from "./views/TimelineView";
import { Verdict } from "./views/Verdict";

const NAMES: Record<View, string> = {
  cluster: "Cluster",
  timeline: "Timeline",
  now: "Now",
  replication: "Replication",
};
export const TITLES = VIEWS.map((view): [View, string] => [view, NAMES[view]]);

// What sends commands is no part of the lab, and comes in a file of its own.
const WORK_VIEWS = ["data", "operate"] as const;
const WORK_TITLES: [string, string][] = [
  ["data", "Data"],
  ["operate", "Operate"],
];
const loadWork = () => import("./work/work");
const Work = lazy(() => loadWork().catch(() => ({ default: Missing })));
const Follow = lazy(async () => ({
  default: (await loadWork().catch(() => null))?.Follow ?? Missing,
}));

function isWork(view: string): view is (typeof WORK_VIEWS)[number] {
  return WORK_VIEWS.some((one) => one === view);
}

export function App() {
  const [credentials, logIn] = useState<Credentials | null>(null);
  const [isAsking, ask] = useState(false);
  const live = useLive(credentials);
  const { cluster, isConnected, demand } = live;
  const view = useView([...VIEWS, ...WORK_VIEWS]);
  const hasNews = cluster.nodes.length > 0;
  const source = hasNews ? "connecting again" : "connecting";

  useEffect(() => {
    // Before anybody needs it, as the node may be gone by then.
    if (hasNews) loadWork().catch(() => undefined);
  }, [hasNews]);

  const submit = (given: Credentials) => {
    ask(false);
    logIn(given);
  };
  const account = credentials?.user ?? null;
  return (
    <Frame
      name="raftkv"
      views={[...TITLES, ...WORK_TITLES]}
      view={view}
      source={isConnected ? `live from ${cluster.via}` : demand ? "waits for a login" : source}
      isLive={isConnected}
      account={
        (account !== null || isWork(view)) &&
        !demand && (
          <button type="button" onClick={() => (account === null ? ask(true) : logIn(null))}>
            {account === null ? "Log in" : `Log out ${account}`}
          </button>
        )
      }
    >
      {demand !== null || isAsking ? (
        <LoginForm
          reason={demand?.reason ?? ""}
          submit={submit}
          cancel={demand === null ? () => ask(false) : undefined}
        />
      ) : (
        <>
          <Notices live={live} />
          {hasNews && (
            <div className="fresh" data-stale={!isConnected}>
              <Verdict health={judge(cluster)} isBrief={view !== "cluster"} />
              {isWork(view) ? (
                <Suspense fallback={<p className="nothing">Loading …</p>}>
                  <Work view={view} live={live} credentials={credentials} logIn={logIn} />
                </Suspense>
              ) : (
                <ClusterPart view={view} live={live} />
              )}
              {view === "replication" && (
                <Suspense>
                  <Follow cluster={cluster} address={live.address} credentials={credentials} />
                </Suspense>
              )}
            </div>
          )}
        </>
      )}
    </Frame>
  );
}

function Missing() {
  return (
    <p className="notice bad">
      This view could not be loaded: the node that the page came from is gone. Open the page at
      another node.
    </p>
  );
}

/** One of the views of the cluster. */
export function ClusterPart({ view, live }: { view: View; live: Live }) {
  const { cluster, history } = live;
  switch (view) {
    case "cluster":
      return <ClusterView cluster={cluster} />;
    case "timeline":
      return <TimelineView cluster={cluster} />;
    case "replication":
      return <ReplicationView cluster={cluster} />;
    case "now":
      return <NowView cluster={cluster} history={history} />;
  }
}
