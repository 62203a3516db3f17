import { Suspense, lazy, useEffect } from "react";

import { usePageContext } from "./context";
import { Frame } from "./Frame";
import { healthOf } from "./health";
import type { Live } from "./live";
import { LoginForm } from "./LoginForm";
import { VIEWS, type View, useView } from "./route";
import { ClusterView } from "./views/ClusterView";
import { NowView } from "./views/NowView";
import { Notices } from "./views/Notices";
import { ReplicationView } from "./views/ReplicationView";
import { TimelineView } from "./views/TimelineView";
import { HealthBanner } from "./views/HealthBanner";

const NAMES: Record<View, string> = {
  cluster: "Cluster",
  timeline: "Timeline",
  now: "Now",
  replication: "Replication",
};
export const TITLES = VIEWS.map((view): [View, string] => [view, NAMES[view]]);

// The views that send commands are not part of the lab, and load as a separate file.
const WORK_VIEWS = ["top", "data", "operate"] as const;
const WORK_TITLES: [string, string][] = [
  ["top", "Top"],
  ["data", "Data"],
  ["operate", "Operate"],
];
const loadWork = () => import("./work/work");
const Work = lazy(() => loadWork().catch(() => ({ default: Missing })));

function isWork(view: string): view is (typeof WORK_VIEWS)[number] {
  return WORK_VIEWS.some((one) => one === view);
}

export function App() {
  const context = usePageContext();
  const { live, account, loginRequest } = context;
  const { cluster, isConnected } = live;
  const view = useView([...VIEWS, ...WORK_VIEWS]);
  const hasData = cluster.nodes.length > 0;
  const source = hasData ? "reconnecting" : "connecting";

  useEffect(() => {
    // Preload: the node may be down by the time these views are opened.
    if (hasData) loadWork().catch(() => undefined);
  }, [hasData]);

  return (
    <Frame
      name="raftkv"
      views={[...TITLES, ...WORK_TITLES]}
      view={view}
      source={isConnected ? `live from ${cluster.via}` : loginRequest ? "login required" : source}
      isLive={isConnected}
      account={
        (account !== null || isWork(view)) &&
        !loginRequest && (
          <button type="button" onClick={() => (account === null ? context.ask({ reason: "" }) : context.logOut())}>
            {account === null ? "Log in" : `Log out ${account}`}
          </button>
        )
      }
    >
      {loginRequest !== null && !live.outdated ? (
        <LoginForm
          reason={loginRequest.reason}
          isChecking={loginRequest.isChecking}
          submit={context.logIn}
          cancel={live.loginRequest === null ? () => context.ask(null) : undefined}
        />
      ) : (
        <>
          <Notices live={live} />
          {hasData && (
            <div className="fresh" data-stale={!isConnected}>
              <HealthBanner health={healthOf(cluster, isConnected)} isBrief={view !== "cluster"} />
              {!isWork(view) && <ClusterPart view={view} live={live} />}
              {(isWork(view) || view === "replication") && (
                <Suspense fallback={<p className="nothing">Loading …</p>}>
                  <Work key={context.number} view={view} context={context} />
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
      This view could not be loaded: the node that served this page is unreachable. Open the page on
      another node.
    </p>
  );
}

/** The read-only views, shared with the lab. */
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
