// Asks who the visitor is. What is typed stays in the memory of the page.

import { useState } from "react";

import type { Credentials } from "./login";

interface Props {
  /** What was wrong with the last attempt; empty at the first. */
  reason: string;
  submit(credentials: Credentials): void;
  /** Set where one can go on without. */
  cancel?: () => void;
  /** Something else is the headline of the page. */
  isPart?: boolean;
}

export function LoginForm({ reason, submit, cancel, isPart = false }: Props) {
  const Heading = isPart ? "h2" : "h1";
  const [user, setUser] = useState("");
  const [password, setPassword] = useState("");
  return (
    <form
      className="card login"
      aria-labelledby="login"
      onSubmit={(event) => {
        event.preventDefault();
        submit({ user: user || "default", password });
      }}
    >
      <Heading id="login">Log in</Heading>
      <p className="legend">
        With a user of the cluster. The page forgets name and password when it is closed or loaded
        again.
      </p>
      <label>
        Name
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
        <button type="submit" className="main">
          Log in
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
