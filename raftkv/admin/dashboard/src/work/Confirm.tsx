// A confirmation dialog: describes an action, runs it and shows any error.

import { useEffect, useId, useRef, useState } from "react";
import { flushSync } from "react-dom";

import { Failure } from "./channel";

export interface Plan {
  title: string;
  /** What will happen, in plain words. */
  meaning: React.ReactNode;
  /** Label of the confirm button. */
  action: string;
  run(): Promise<unknown>;
  /** Whether the action is destructive. */
  isDestructive?: boolean;
  /** Message shown on success. */
  done: string;
}

export function Confirm(props: { plan: Plan; close(done: string): void }) {
  const { plan, close } = props;
  const [isBusy, setBusy] = useState(false);
  const [problem, setProblem] = useState("");
  const dialog = useRef<HTMLDialogElement>(null);
  const id = useId();

  useEffect(() => {
    dialog.current?.showModal();
  }, []);

  const finish = (done: string) => {
    // Closing the dialog makes the browser restore the focus. Its event comes later, and would end
    // a plan that the user has chosen meanwhile.
    dialog.current?.close();
    flushSync(() => close(done));
  };
  const act = async () => {
    setBusy(true);
    setProblem("");
    try {
      await plan.run();
      finish(plan.done);
    } catch (error) {
      setProblem(describeFailure(error));
      setBusy(false);
    }
  };
  return (
    <dialog
      ref={dialog}
      aria-labelledby={id}
      onCancel={(event) => isBusy && event.preventDefault()}
      onClose={() => dialog.current && close("")}
    >
      <h2 id={id}>{plan.title}</h2>
      <p>{plan.meaning}</p>
      <p role="alert" className="refusal">
        {problem}
      </p>
      <div className="actions">
        <button
          type="button"
          aria-disabled={isBusy}
          onClick={() => !isBusy && finish("")}
        >
          Cancel
        </button>
        <button
          type="button"
          className={plan.isDestructive ? "main grave" : "main"}
          aria-disabled={isBusy}
          onClick={() => !isBusy && void act()}
        >
          {isBusy ? "Working …" : plan.action}
        </button>
      </div>
    </dialog>
  );
}

/** Describe a failure, including whether the request may have been executed. */
export function describeFailure(error: unknown): string {
  if (!(error instanceof Failure)) return String(error);
  if (error.fate === "refused") return `Failed: ${error.message}.`;
  return `${error.message}. The outcome is unknown: check before you retry.`;
}
