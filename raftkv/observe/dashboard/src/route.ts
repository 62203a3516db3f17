// Which view the address names, after its `#`, and what in it: `#data/user:7`.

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

/** Return the view of the address; the first one where it names none. */
export function useView<Name extends string>(views: readonly [Name, ...Name[]]): Name {
  const name = useHash().split("/", 1)[0];
  return views.find((view) => view === name) ?? views[0];
}

/** Return what the address names in its view, which may be an empty name; null if nothing. */
export function usePlace(): string | null {
  const hash = useHash();
  const slash = hash.indexOf("/");
  return slash < 0 ? null : hash.slice(slash + 1);
}
