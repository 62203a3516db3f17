// Login state. Kept only in the page's memory, so a reload discards it.

export interface Credentials {
  user: string;
  password: string;
}

/** A node's request for a login. */
export interface LoginRequest {
  /** Why it rejected the last credentials; empty if none were sent. */
  reason: string;
  /** Credentials were sent, and the node has not replied yet. */
  isChecking?: boolean;
}
