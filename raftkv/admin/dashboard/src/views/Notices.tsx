// Notices about the page's own connection: outdated, lost, or moved to another node.

import { isAlive } from "../cluster";
import { clock } from "../format";
import type { Live } from "../live";

export function Notices({ live }: { live: Live }) {
  const { cluster, isConnected, outdated, home } = live;
  const notices: React.ReactNode[] = [];
  if (outdated) {
    notices.push(
      <p key="outdated" className="notice">
        {outdated} Reload the page to continue.
      </p>,
    );
  } else if (!isConnected && cluster.at_ms > 0) {
    notices.push(
      <p key="lost" className="notice bad">
        No node is responding. Showing data from {clock(cluster.at_ms)} while reconnecting.
      </p>,
    );
  } else if (isConnected && !cluster.nodes.some((node) => node.id === home && isAlive(node))) {
    const via = cluster.nodes.find((node) => node.id === cluster.via);
    notices.push(
      <p key="moved" className="notice">
        {home} stopped responding, so this page is now connected to {cluster.via}.{" "}
        {via?.page && <a href={`//${via.page}/${window.location.hash}`}>Open the page on {via.id}</a>}
      </p>,
    );
  }
  return (
    <div role="status" className="notices">
      {notices}
    </div>
  );
}
