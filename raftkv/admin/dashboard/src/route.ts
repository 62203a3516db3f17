// Routing by URL fragment, as view, optional item and optional database: `#data/user:7?db=3`.

import { useSyncExternalStore } from "react";

export const VIEWS = ["cluster", "timeline", "now", "replication"] as const;
export type View = (typeof VIEWS)[number];

export interface Route {
  view: string;
  /** May be empty. */
  item?: string;
  database?: number;
}

export function routeOf(hash: string): Route {
  const [, view = "", item, database] = /^#?([^/]*?)(?:\/(.*?))?(?:\?db=(\d{1,9}))?$/.exec(hash) ?? [];
  return { view, item, database: database === undefined ? undefined : Number(database) };
}

export function linkTo({ view, item, database }: Route): string {
  return `#${view}${item === undefined ? "" : `/${item}`}${database === undefined ? "" : `?db=${database}`}`;
}

/** Navigate. The page follows before it handles another key press. */
export function go(route: Route, how: "pushState" | "replaceState" = "pushState"): void {
  if (linkTo(route) === window.location.hash) return;
  window.history[how](null, "", linkTo(route));
  window.dispatchEvent(new Event("hashchange"));
}

function subscribe(changed: () => void): () => void {
  window.addEventListener("hashchange", changed);
  return () => window.removeEventListener("hashchange", changed);
}

export function useRoute(): Route {
  return routeOf(useSyncExternalStore(subscribe, () => window.location.hash));
}

/** Return the view named in the URL, or the first view. */
export function useView<Name extends string>(views: readonly [Name, ...Name[]]): Name {
  const name = useRoute().view;
  return views.find((view) => view === name) ?? views[0];
}
