// The dialog of every write to a key. It owns the draft, and shows a conflict below its buttons.

import { useEffect, useId, useRef, useState } from "react";

import { type Channel, Failure } from "./channel";
import { Confirm } from "./Confirm";
import { STRING_BYTES_MAX } from "./dataTypes";
import { contentOf, draftOf } from "./draft";
import { type Conflict, type Holder, type Step, look, write } from "./edit";
import { LongText } from "./ReplyView";
import { isSame, utf8 } from "./text";
import { type Choice, TtlEditor, proposal, ttlOf } from "./TtlEditor";
import type { Write } from "./writes";

const EMPTY = new Uint8Array();

interface Props {
  channel: Channel;
  keyName: Uint8Array;
  /** The key's newest revision, so that a conflict appears before the user tries to write. */
  revision: number;
  wanted: Write;
  close(done: string): void;
}

export function Editor({ channel, keyName, revision, wanted, close }: Props) {
  const { step, content: field, shown } = wanted;
  const [name, setName] = useState("");
  const [start] = useState(() => draftOf(field?.stored ?? EMPTY, field?.isJson));
  const [draft, setDraft] = useState(start);
  const [choices, setChoices] = useState<Partial<Record<Holder, Choice>>>({});
  const [conflict, setConflict] = useState<Conflict | null>(null);
  const attempts = useRef({ begun: 0, isRunning: false, isInDoubt: false });
  const panel = useRef<HTMLDivElement>(null);

  const content = contentOf(draft, field?.stored ?? EMPTY);
  const { theirs } = conflict ?? {};
  const isJson = field?.isJson === true && theirs !== undefined && theirs.length <= STRING_BYTES_MAX;
  // A document is stored without its indentation.
  const laidOut = (bytes: Uint8Array) => (isJson ? utf8(draftOf(bytes, true)) : bytes);
  const isWritten = field !== undefined && theirs !== undefined && isSame(laidOut(theirs), laidOut(content));
  const instead = isWritten ? undefined : conflict?.instead;

  // Once a conflict has a button, only the user's next attempt replaces it.
  const isFixed = instead !== undefined;
  useEffect(() => {
    const { begun, isRunning } = attempts.current;
    let isOver = isFixed || isRunning;
    if (isOver) return undefined;
    look(channel, keyName, step).then(
      ([, decision]) => !isOver && attempts.current.begun === begun && setConflict("reason" in decision ? decision : null),
      // An attempt would meet the same failure, and report it.
      () => undefined,
    );
    return () => {
      isOver = true;
    };
  }, [channel, revision, isFixed]);

  const run = async (chosen: Step) => {
    const state = attempts.current;
    // Any other step compares what the first attempt would have changed.
    if (state.isInDoubt && (chosen.isBlind || step.isBlind)) {
      throw new Failure("refused", "the earlier attempt may have been executed. Cancel, and check the key");
    }
    const answers = (chosen.questions ?? []).map((one) => [one.of, ttlOf(one, choices[one.of] ?? proposal(one))]);
    state.begun += 1;
    state.isRunning = true;
    try {
      const found = await write(channel, keyName, chosen, { name: utf8(name), content, ttl_ms: Object.fromEntries(answers) });
      if (found === null) return;
      // The conflict's button is about to get a new meaning, so it must not keep the focus.
      if (panel.current?.contains(document.activeElement)) panel.current.focus();
      setConflict(found);
      throw new Failure("refused", "nothing was written");
    } catch (error) {
      state.isInDoubt ||= error instanceof Failure && error.fate === "unknown";
      throw error;
    } finally {
      state.isRunning = false;
    }
  };
  const questionsOf = ({ questions = [] }: Step) =>
    questions.map((one) => (
      <TtlEditor
        key={one.of}
        question={one}
        choice={choices[one.of] ?? proposal(one)}
        choose={(choice) => setChoices({ ...choices, [one.of]: choice })}
      />
    ));
  const isLong = field?.isLong || start.length > 60 || start.includes("\n");
  const fields = [
    wanted.name !== undefined && <Field key="name" label={wanted.name} text={name} change={setName} />,
    field && <Field key="content" label={field.label} text={draft} change={setDraft} isLong={isLong} />,
    ...questionsOf(step),
  ].filter(Boolean);
  return (
    <Confirm
      plan={{
        ...wanted,
        title: `${wanted.title} in database ${channel.database}${fields.length > 0 ? "" : "?"}`,
        meaning: wanted.meaning,
        action: step.action,
        run: () => run(step),
      }}
      close={close}
      shown={shown && <Content bytes={shown} />}
      fields={fields}
      below={(act) => (
        <div ref={panel} role="alert" tabIndex={-1} className="conflict">
          {conflict && (
            <p>
              <strong>{isWritten ? "The stored value already matches." : conflict.reason}</strong>{" "}
              {theirs && (isWritten ? "There is nothing to save." : "It changed to:")}
            </p>
          )}
          {theirs && !isWritten && <Content bytes={laidOut(theirs)} />}
          {instead && !step.questions?.length && questionsOf(instead)}
          {instead && (
            <button type="button" onClick={() => act(() => run(instead))}>
              {instead.action}
            </button>
          )}
        </div>
      )}
    />
  );
}

function Content({ bytes }: { bytes: Uint8Array }) {
  return (
    <pre className="value" tabIndex={0}>
      {bytes.length === 0 ? "(empty)" : <LongText bytes={bytes} />}
    </pre>
  );
}

/** Even a short field is a textarea, because an input turns pasted line breaks into spaces. */
function Field(props: { label: string; text: string; isLong?: boolean; change(text: string): void }) {
  const { label, text, isLong = false, change } = props;
  const id = useId();
  return (
    <div className="draft">
      <label htmlFor={id}>{label}</label>
      <textarea
        id={id}
        rows={Math.min(12, (isLong ? 3 : 0) + text.split("\n").length)}
        value={text}
        spellCheck={false}
        autoCapitalize="off"
        autoCorrect="off"
        onChange={(event) => change(event.target.value)}
        onKeyDown={(event) => {
          if (event.key !== "Enter" || event.shiftKey || event.nativeEvent.isComposing) return;
          if (isLong && !event.ctrlKey && !event.metaKey) return;
          event.preventDefault();
          if (!event.repeat) event.currentTarget.form?.requestSubmit();
        }}
      />
    </div>
  );
}
