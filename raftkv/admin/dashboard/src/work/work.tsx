// The views that send commands. They are bundled separately and loaded on demand.

import { useEffect } from "react";

import type { Context } from "../context";
import { go, linkTo, routeOf, useRoute } from "../route";
import { DataView } from "./DataView";
import { EVERY_DATABASE } from "./DatabaseSelect";
import { useChannel } from "./hooks";
import { OperateView } from "./OperateView";
import { RequestTrace } from "./RequestTrace";
import { TopView } from "./TopView";
import "./work.css";

// Show an error after this many failed connection attempts, which take a few seconds.
const FAILURES = 5;

interface Props {
  view: "top" | "data" | "operate" | "replication";
  context: Context;
}

export default function Work({ view, context }: Props) {
  const { live, credentials, database } = context;
  const { address, cluster } = live;
  const route = useRoute();
  const hasKeys = view === "data" || view === "replication";
  // One connection per view: Data's requests may wait for a leader, and must not block Operate.
  const channel = useChannel(address, credentials, hasKeys ? database : undefined, view);
  const state = channel?.state;
  const databases = channel?.databases ?? context.databases ?? EVERY_DATABASE;
  const isForbidden = state?.phase === "forbidden";
  // Only a session that has just begun may be led to another database.
  const isAstray =
    isForbidden &&
    context.databases === null &&
    (route.database === undefined || route.item === undefined) &&
    databases.length > 0 &&
    !databases.includes(database);

  useEffect(() => {
    if (state?.phase === "login") context.rejected(state.reason);
    if (state?.phase !== "open" && !isForbidden) return;
    context.accepted(databases);
    // The user may have navigated since this render.
    const now = routeOf(window.location.hash);
    if (!hasKeys || now.database !== route.database) return;
    go({ ...now, database: isAstray ? databases[0] : database }, "replaceState");
  }, [state, route.database]);

  if (channel === null || state?.phase === "login" || isAstray) return null;
  if (isForbidden) {
    return (
      <p className="notice bad" role="alert">
        {context.account ?? "The user default"} may not use database {database}.
        {databases.map((one) => (
          <span key={one}>
            {" "}
            {one !== database && <a href={linkTo({ view, database: one })}>Database {one}</a>}
          </span>
        ))}
      </p>
    );
  }
  if (state?.phase === "refused") {
    return (
      <p className="notice bad" role="alert">
        {cluster.via} does not accept commands from this page. {state.reason}.
      </p>
    );
  }
  const via = cluster.nodes.find((node) => node.id === cluster.via);
  const isStuck = live.isConnected && state?.phase === "connecting" && channel.failures >= FAILURES;
  return (
    <>
      {isStuck && (
        <p className="notice bad" role="alert">
          {cluster.via} sends status updates, but does not accept commands from this page.{" "}
          {via?.page && via.page !== window.location.host && (
            <a href={`//${via.page}/${window.location.hash}`}>Open the page on {via.id}</a>
          )}
        </p>
      )}
      {view === "top" && <TopView cluster={cluster} channel={channel} />}
      {view === "data" && <DataView context={context} channel={channel} />}
      {view === "replication" && <RequestTrace context={context} channel={channel} />}
      {view === "operate" && <OperateView {...{ cluster, channel, address, credentials }} />}
    </>
  );
}
