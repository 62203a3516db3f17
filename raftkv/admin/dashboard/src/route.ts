// Routing by URL fragment, as view and optional item: `#data/user:7`.

import { useSyncExternalStore } from "react";

export const VIEWS = ["cluster", "timeline", "now", "replication"] as const;
export type View = (typeof VIEWS)[number];

function subscribe(changed: () => void): () => void {
  window.addEventListener("hashchange", changed);
  return () => window.removeEventListener("hashchange", changed);
}

function useHash(): string {
  return useSyncExternalStore(subscribe, () => window.location.hash.slice(1));
}

/** Return the view named in the URL, or the first view. */
export function useView<Name extends string>(views: readonly [Name, ...Name[]]): Name {
  const name = useHash().split("/", 1)[0];
  return views.find((view) => view === name) ?? views[0];
}

/** Return the item named in the URL, which may be empty; null if there is none. */
export function useRouteItem(): string | null {
  const hash = useHash();
  const slash = hash.indexOf("/");
  return slash < 0 ? null : hash.slice(slash + 1);
}
