// The login form. Credentials are kept only in the page's memory.

import { useState } from "react";

import type { Credentials } from "./login";

interface Props {
  /** Why the last attempt failed; empty before the first. */
  reason: string;
  /** Whether the node is checking the credentials. */
  isChecking?: boolean;
  submit(credentials: Credentials): void;
  /** Set if logging in is optional. */
  cancel?: () => void;
}

export function LoginForm({ reason, isChecking = false, submit, cancel }: Props) {
  const [user, setUser] = useState("");
  const [password, setPassword] = useState("");
  return (
    <form
      className="card login"
      aria-labelledby="login"
      onSubmit={(event) => {
        event.preventDefault();
        if (!isChecking) submit({ user: user || "default", password });
      }}
    >
      <h1 id="login">Log in</h1>
      <p className="legend">
        Log in as an ACL user. The credentials are discarded when you log out, or close or reload the page.
      </p>
      <label>
        Username
        <input
          name="username"
          autoFocus
          autoComplete="username"
          autoCapitalize="off"
          spellCheck={false}
          placeholder="default"
          value={user}
          onChange={(event) => setUser(event.target.value)}
        />
      </label>
      <label>
        Password
        <input
          name="password"
          type="password"
          autoComplete="current-password"
          value={password}
          onChange={(event) => setPassword(event.target.value)}
        />
      </label>
      <p role="alert" className="refusal">
        {reason}
      </p>
      <div className="actions">
        <button type="submit" className="main" aria-disabled={isChecking}>
          {isChecking ? "Logging in …" : "Log in"}
        </button>
        {cancel && (
          <button type="button" onClick={cancel}>
            Cancel
          </button>
        )}
      </div>
    </form>
  );
}
