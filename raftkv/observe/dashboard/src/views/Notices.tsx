// What concerns the page itself: where its news come from, and whether they are news.

import { clock } from "../format";
import type { Live } from "../live";

export function Notices({ live }: { live: Live }) {
  const { cluster, isConnected, isOutdated, home } = live;
  const notices: React.ReactNode[] = [];
  if (isOutdated) {
    notices.push(
      <p key="outdated" className="notice">
        The cluster was upgraded since this page was opened. Load it again to go on.
      </p>,
    );
  } else if (!isConnected && cluster.at_ms > 0) {
    notices.push(
      <p key="lost" className="notice bad">
        No node answers this page. What you see is from {clock(cluster.at_ms)}; it tries again by
        itself.
      </p>,
    );
  } else if (isConnected && home !== cluster.via) {
    const via = cluster.nodes.find((node) => node.id === cluster.via);
    notices.push(
      <p key="moved" className="notice">
        {home} stopped answering this page, so {cluster.via} tells the news now.{" "}
        {via?.page && <a href={`//${via.page}/${window.location.hash}`}>Open the page at {via.id}</a>}
      </p>,
    );
  }
  return (
    <div role="status" className="notices">
      {notices}
    </div>
  );
}
