// A dialog that says what will happen before it does, and then what came of it.

import { useEffect, useId, useRef, useState } from "react";

import { Failure } from "./channel";

export interface Plan {
  title: string;
  /** What will happen, in plain words. */
  meaning: React.ReactNode;
  /** What the button says. */
  action: string;
  run(): Promise<unknown>;
  /** What is lost cannot be had back. */
  isGrave?: boolean;
  /** Said when it is done. */
  done: string;
}

export function Confirm(props: { plan: Plan; close(done: string): void }) {
  const { plan, close } = props;
  const [isBusy, setBusy] = useState(false);
  const [problem, setProblem] = useState("");
  const dialog = useRef<HTMLDialogElement>(null);
  const result = useRef("");
  const id = useId();

  useEffect(() => {
    dialog.current?.showModal();
  }, []);

  const act = async () => {
    setBusy(true);
    setProblem("");
    try {
      await plan.run();
      // The browser gives the focus back to where it was.
      result.current = plan.done;
      dialog.current?.close();
    } catch (error) {
      setProblem(tell(error));
      setBusy(false);
    }
  };
  return (
    <dialog
      ref={dialog}
      aria-labelledby={id}
      onCancel={(event) => isBusy && event.preventDefault()}
      onClose={() => close(result.current)}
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
          onClick={() => !isBusy && dialog.current?.close()}
        >
          Cancel
        </button>
        <button
          type="button"
          className={plan.isGrave ? "main grave" : "main"}
          aria-disabled={isBusy}
          onClick={() => !isBusy && void act()}
        >
          {isBusy ? "Working …" : plan.action}
        </button>
      </div>
    </dialog>
  );
}

/** What a failure means for whoever wanted something to be done. */
export function tell(error: unknown): string {
  if (!(error instanceof Failure)) return String(error);
  if (error.fate === "refused") return `Not done: ${error.message}.`;
  return `${error.message}. Nobody knows yet whether it was done: look before you do it again.`;
}
