// The views that send commands. They are bundled separately and loaded on demand.

import { useState } from "react";

import type { Live } from "../live";
import type { Credentials } from "../login";
import { LoginForm } from "../LoginForm";
import { DataView } from "./DataView";
import { useChannel } from "./hooks";
import { OperateView } from "./OperateView";
import { TopView } from "./TopView";
import "./work.css";

export { RequestTrace } from "./RequestTrace";

// Show an error after this many failed connection attempts, which take a few seconds.
const FAILURES = 5;

interface Props {
  view: "top" | "data" | "operate";
  live: Live;
  credentials: Credentials | null;
  logIn(credentials: Credentials | null): void;
}

export default function Work({ view, live, credentials, logIn }: Props) {
  const { address, cluster } = live;
  const [database, enter] = useState(0);
  // One connection per view: Data's requests may wait for a leader, and must not block Operate.
  const channel = useChannel(address, credentials, database, view);
  if (channel === null) return null;
  const { state } = channel;
  if (state.phase === "login") {
    return (
      <LoginForm
        reason={state.reason}
        submit={logIn}
        cancel={credentials === null ? undefined : () => logIn(null)}
        isPart
      />
    );
  }
  if (state.phase === "refused") {
    return (
      <p className="notice bad" role="alert">
        {cluster.via} does not accept commands from this page. {state.reason}.
      </p>
    );
  }
  const via = cluster.nodes.find((node) => node.id === cluster.via);
  const shared = { cluster, channel, address, credentials };
  const isStuck = state.phase === "connecting" && channel.failures >= FAILURES;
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
      {view === "top" && <TopView cluster={cluster} channel={channel} enter={enter} />}
      {view === "data" && <DataView {...shared} key={database} database={database} enter={enter} />}
      {view === "operate" && <OperateView {...shared} />}
    </>
  );
}
