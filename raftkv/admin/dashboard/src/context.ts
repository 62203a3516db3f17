// The one owner of what a command depends on: the user, the database and the console's state.
// The URL holds the database. The rest is a session in the page's memory, which ends with its login.

import { useState } from "react";

import { type Live, useLive } from "./live";
import type { Credentials, LoginRequest } from "./login";
import { go, useRoute } from "./route";
import type { Terminal } from "./work/terminal";

export interface Session {
  /** Different for each login. It is the key of every component that may hold a user's data. */
  number: number;
  credentials: Credentials | null;
  /** The databases that the user may use; null until a node has accepted the login for commands. */
  databases: number[] | null;
  /** What outlasts a change of view. */
  kept: { terminal?: Terminal };
}

export interface Context extends Session {
  live: Live;
  database: number;
  /** The user's name, once a node has accepted the password. */
  account: string | null;
  /** Set while the login form is shown. */
  loginRequest: LoginRequest | null;
  /** Show the login form although the feed needs no login; null hides it. */
  ask(request: LoginRequest | null): void;
  logIn(credentials: Credentials): void;
  logOut(): void;
  /** A node has accepted the login for commands. */
  accepted(databases: number[]): void;
  /** A node wants another login for commands. */
  rejected(reason: string): void;
}

function sessionOf(number: number, credentials: Credentials | null): Session {
  return { number, credentials, databases: null, kept: {} };
}

export function usePageContext(): Context {
  const [session, setSession] = useState(() => sessionOf(0, null));
  const [asked, ask] = useState<LoginRequest | null>(null);
  const { number, credentials, databases } = session;
  const live = useLive(credentials);
  const route = useRoute();
  const begin = (next: Credentials | null, request: LoginRequest | null = null) => {
    setSession(sessionOf(number + 1, next));
    ask(request);
  };
  return {
    ...session,
    live,
    database: route.database ?? databases?.[0] ?? 0,
    account: credentials && (databases !== null || live.login === credentials) ? credentials.user : null,
    loginRequest: live.loginRequest ?? asked,
    ask,
    logIn: (given) => begin(given),
    logOut: () => {
      begin(null);
      go({ view: route.view }, "replaceState");
    },
    accepted: (own) => setSession((now) => (now.number === number ? { ...now, databases: own } : now)),
    rejected: (reason) => begin(null, { reason }),
  };
}
