// Who the visitor is. Kept in the memory of the page alone, so a reload forgets it.

export interface Credentials {
  user: string;
  password: string;
}

/** What a node says about the need to log in; null where it lets the page in. */
export interface Demand {
  /** Why it took no name and password so far; empty where it was told none. */
  reason: string;
}
