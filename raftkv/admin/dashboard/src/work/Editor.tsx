// Edits a string, a document or one item of a collection, and shows both versions on a conflict.

import { useEffect, useState } from "react";

import type { Channel } from "./channel";
import { describeFailure } from "./Confirm";
import { change } from "./edit";
import { type Part, STRING_BYTES_MAX } from "./dataTypes";
import { LongText } from "./ReplyView";
import { binaryOf, indented, isSame, lineEndOf, printableJson, show, utf8 } from "./text";

interface Props {
  channel: Channel;
  part: Part;
  close(): void;
}

export function Editor({ channel, part, close }: Props) {
  // The value that the user has seen, and that the write expects to replace.
  const [seen, see] = useState(part.seen);
  const [start] = useState(() => (part.seen === null ? "" : draftOf(part, part.seen)));
  const [text, write] = useState(start);
  // Browsers normalize line endings in text fields; restore the original kind.
  const content = utf8(lineEndOf(start) === "\r\n" ? text.replace(/\r?\n/g, "\r\n") : text);
  const [isBusy, setBusy] = useState(false);
  const [problem, setProblem] = useState("");
  // The key is watched, so a conflict appears before the user tries to save.
  const [theirs, setTheirs] = useState<Uint8Array | null | undefined>(undefined);
  const news = theirs === undefined && !isSame(part.seen, seen) ? part.seen : theirs;
  const found = isBusy ? undefined : news;
  const isWritten = found !== undefined && found !== null && matches(part, found, content);

  const latest = part.seen === null ? null : binaryOf(part.seen);
  useEffect(() => setTheirs(undefined), [latest]);

  const save = async (over: Uint8Array | null) => {
    if (isBusy) return;
    setBusy(true);
    setProblem("");
    try {
      const outcome = await change(channel, { ...part, seen: over, writes: part.write(content) });
      if (outcome.kind === "done") {
        close();
        return;
      }
      setTheirs(outcome.theirs);
    } catch (error) {
      setProblem(describeFailure(error));
    }
    see(over);
    setBusy(false);
  };
  const isLong =
    start.length > 60 || start.includes("\n") || part.title === "the value" || part.isJson;
  // No document is empty, but a large one is not read.
  const blank = part.isJson ? "(too large to show)" : "(empty)";
  const shared = {
    "aria-label": `New content of ${part.title}`,
    value: text,
    spellCheck: false,
    autoFocus: true,
    onChange: (event: React.ChangeEvent<HTMLTextAreaElement | HTMLInputElement>) =>
      write(event.target.value),
  };
  return (
    <form
      className="editor"
      onSubmit={(event) => {
        event.preventDefault();
        if (found === undefined) void save(seen);
      }}
      onKeyDown={(event) => {
        if (event.key === "Escape") close();
        if (event.key === "Enter" && event.ctrlKey) event.currentTarget.requestSubmit();
      }}
    >
      {isLong ? (
        <textarea rows={Math.min(16, 3 + text.split("\n").length)} {...shared} />
      ) : (
        <input {...shared} />
      )}
      {found !== undefined && (
        <div role="alert" className="conflict">
          {isWritten ? (
            <p>
              <strong>The stored value already matches.</strong> There is nothing to save.
            </p>
          ) : (
            <>
              <p>
                <strong>Another client changed this value.</strong> Your version, above, has not
                been saved. The current value is:
              </p>
              <pre>
                {found === null ? "(deleted)" : <LongText bytes={comparable(part, found)} />}
                {found?.length === 0 && blank}
              </pre>
            </>
          )}
        </div>
      )}
      <p role="alert" className="refusal">
        {problem}
      </p>
      <div className="actions">
        {found === undefined ? (
          <button type="submit" className="main" aria-disabled={isBusy}>
            {isBusy ? "Saving …" : "Save"}
          </button>
        ) : (
          !isWritten && (
            <button
              type="button"
              className="main"
              aria-disabled={isBusy}
              onClick={() => {
                setTheirs(undefined);
                see(found);
                void save(found);
              }}
            >
              {found === null ? "Recreate with mine" : "Replace theirs with mine"}
            </button>
          )
        )}
        <button type="button" onClick={close}>
          {found === undefined || found === null ? "Cancel" : "Keep theirs"}
        </button>
      </div>
    </form>
  );
}

function draftOf(part: Part, stored: Uint8Array): string {
  if (!part.isJson) return show(stored);
  const text = printableJson(stored);
  return indented(text) ?? text;
}

/** Lay out a stored document like the draft, unless it is too long for that. */
function comparable(part: Part, stored: Uint8Array): Uint8Array {
  return part.isJson && stored.length <= STRING_BYTES_MAX ? utf8(draftOf(part, stored)) : stored;
}

/** Whether the content is stored already. A document is stored without its indentation. */
function matches(part: Part, stored: Uint8Array, content: Uint8Array): boolean {
  if (!part.isJson || stored.length > content.length) return isSame(stored, content);
  return draftOf(part, stored) === draftOf(part, content);
}
