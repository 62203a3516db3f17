// A confirmation dialog: describes an action, runs it once and shows the result.

import { useEffect, useId, useRef, useState } from "react";
import { flushSync } from "react-dom";

import { Failure } from "./channel";

const DONE_MS = 8000;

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

interface Props {
  plan: Plan;
  close(done: string): void;
  /** What the action is about. */
  shown?: React.ReactNode;
  /** What the user has to enter. */
  fields?: React.ReactNode[];
  /** News and further actions. They come last, so that they move no button. */
  below?(act: (run: Plan["run"]) => void): React.ReactNode;
}

export function Confirm({ plan, close, shown, fields = [], below }: Props) {
  const [isBusy, setBusy] = useState(false);
  const [problem, setProblem] = useState("");
  // Unlike the state, this is current for a second event before the next render.
  const isTaken = useRef(false);
  const dialog = useRef<HTMLDialogElement>(null);
  const refusal = useRef<HTMLParagraphElement>(null);
  const id = useId();
  const isForm = fields.length > 0;

  useEffect(() => {
    dialog.current?.showModal();
    dialog.current?.querySelector<HTMLElement>("textarea, input:not([type=radio]), button.cancel")?.focus();
  }, []);
  useEffect(() => {
    if (!problem) return;
    for (const part of [refusal.current?.nextElementSibling, refusal.current]) part?.scrollIntoView({ block: "nearest" });
  }, [problem]);

  const finish = (done: string) => {
    // Closing the dialog makes the browser restore the focus. Its event comes later, and would end
    // a plan that the user has chosen meanwhile.
    dialog.current?.close();
    flushSync(() => close(done));
  };
  const act = async (run: Plan["run"]) => {
    if (isTaken.current) return;
    isTaken.current = true;
    setBusy(true);
    setProblem("");
    try {
      await run();
      finish(plan.done);
    } catch (error) {
      setProblem(describeFailure(error));
      setBusy(false);
      isTaken.current = false;
    }
  };
  const cancel = (
    <button type="button" className="cancel" aria-disabled={isBusy} onClick={() => !isBusy && finish("")}>
      Cancel
    </button>
  );
  return (
    <dialog
      ref={dialog}
      className={isForm ? "editor" : undefined}
      aria-labelledby={id}
      closedby={isBusy ? "none" : "closerequest"}
      onCancel={(event) => isBusy && event.preventDefault()}
      onClose={() => dialog.current && close("")}
      onClickCapture={ignoreRepeat}
      onKeyDownCapture={ignoreRepeat}
    >
      <form
        onSubmit={(event) => {
          event.preventDefault();
          void act(plan.run);
        }}
      >
        <h2 id={id}>{plan.title}</h2>
        {plan.meaning && <p>{plan.meaning}</p>}
        {shown}
        {fields}
        <div className="actions">
          {!isForm && cancel}
          <button type="submit" className={plan.isDestructive ? "main grave" : "main"} aria-disabled={isBusy}>
            {plan.action}
          </button>
          {isForm && cancel}
        </div>
        <p ref={refusal} role="alert" className={isBusy ? "legend" : "refusal"}>
          {isBusy ? "Working …" : problem}
        </p>
        {below?.(act)}
      </form>
    </dialog>
  );
}

/** Drop the second half of a double click, and a held Enter: they were meant for an earlier button. */
export function ignoreRepeat(event: React.MouseEvent | React.KeyboardEvent): void {
  const isRepeat = "key" in event ? event.key === "Enter" && event.repeat : event.detail > 1;
  if (!isRepeat || event.target instanceof HTMLTextAreaElement) return;
  event.preventDefault();
  event.stopPropagation();
}

/** Show for a while that an action has succeeded, wherever the page is scrolled to. */
export function Done({ text, clear }: { text: string; clear(text: ""): void }) {
  useEffect(() => {
    const timer = window.setTimeout(() => clear(""), DONE_MS);
    return () => window.clearTimeout(timer);
  }, [text, clear]);
  return (
    <p role="status" className={text ? "notice done" : "hidden"}>
      {text}
    </p>
  );
}

/** Describe a failure, including whether the request may have been executed. */
export function describeFailure(error: unknown): string {
  if (!(error instanceof Failure)) return String(error);
  if (error.fate === "refused") return `Failed: ${error.message}.`;
  return `${error.message}. The outcome is unknown: check before you retry.`;
}
