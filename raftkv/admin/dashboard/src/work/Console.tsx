// The console. It has its own connection, so its connection state affects no other view.

import { useEffect, useReducer, useRef, useState } from "react";

import type { Context } from "../context";
import { go } from "../route";
import type { Channel } from "./channel";
import { type Command, type Line, catalogueOf, dangerOf, lineOf, matches } from "./commandLine";
import { Confirm } from "./Confirm";
import { useQuery, useChannel } from "./hooks";
import { ReplyView } from "./ReplyView";
import { Terminal } from "./terminal";

const SHOWN = 7;

interface Props {
  context: Context;
  /** For the console's own questions, which must not become part of a transaction. */
  helper: Channel;
}

export function Console({ context, helper }: Props) {
  const { live, credentials, database, databases, kept } = context;
  const terminal = (kept.terminal ??= new Terminal());
  const channel = useChannel(live.address, credentials, database);
  const [, draw] = useReducer((count: number) => count + 1, 0);
  const [doubted, doubt] = useState<{ line: Line; channel: Channel } | null>(null);
  const { answer } = useQuery(helper, "docs", async (node) =>
    catalogueOf(await node.ask("COMMAND", "DOCS")),
  );
  const log = useRef<HTMLDivElement>(null);
  const input = useRef<HTMLInputElement>(null);
  const { entries } = terminal;

  useEffect(() => {
    if (channel === null) return;
    terminal.changed = draw;
    channel.onLoss = () => terminal.lose();
    channel.onPush = (items) => terminal.add({ reply: items.length === 1 ? items[0] : { kind: "push", items } });
  }, [channel, terminal]);
  useEffect(() => {
    // Scroll to the end, or to the start of the last entry if it does not fit.
    const last = log.current?.lastElementChild;
    if (!(last instanceof HTMLElement) || log.current === null) return;
    const end = log.current.scrollHeight - log.current.clientHeight;
    log.current.scrollTo({ top: Math.min(end, last.offsetTop - log.current.offsetTop) });
  }, [entries]);
  if (channel === null) return null;

  const select = (next: number) => {
    if (databases?.includes(next) === false) return false;
    if (next !== database) go({ view: "data", database: next });
    return true;
  };
  const send = (line: Line) => void terminal.enter(line, { channel, select });
  const enter = (typed: string) => {
    const line = lineOf(typed);
    terminal.remember(line);
    if (!line.problem && dangerOf(line.words, database)) doubt({ line, channel });
    else send(line);
  };
  const stop = () => {
    channel.restart();
    input.current?.focus();
  };
  return (
    <section className="card console" aria-labelledby="console">
      <h2 id="console">Console</h2>
      <div className="log" ref={log} role="log" tabIndex={0} aria-labelledby="console">
        {entries.length === 0 && (
          <p className="nothing">
            Enter a command, such as GET user:7. Tab completes; the arrow keys recall earlier
            commands.
          </p>
        )}
        {entries.map((entry) => (
          <div key={entry.number} className="entered">
            {entry.line && (
              <code>
                {entry.prompt} {entry.line}
              </code>
            )}
            {entry.reply && <ReplyView reply={entry.reply} />}
            {entry.problem && <span className="refusal">{entry.problem}</span>}
            {!entry.reply && !entry.problem && (
              <small>
                waiting for a reply …{" "}
                <button type="button" onClick={stop}>
                  Stop
                </button>
              </small>
            )}
          </div>
        ))}
      </div>
      <Prompt
        prompt={terminal.promptIn(database)}
        commands={answer ?? []}
        typed={terminal.history}
        input={input}
        enter={enter}
        refuse={(problem) => terminal.add({ problem })}
      />
      {doubted?.channel === channel && (
        <Confirm
          plan={{
            title: `Send ${doubted.line.text.split(/\s+/, 3).join(" ")}?`,
            meaning: dangerOf(doubted.line.words, database),
            action: "Send",
            isDestructive: true,
            done: "",
            run: async () => send(doubted.line),
          }}
          close={() => doubt(null)}
        />
      )}
    </section>
  );
}

interface PromptProps {
  prompt: string;
  commands: Command[];
  /** The history. */
  typed: string[];
  input: React.Ref<HTMLInputElement>;
  enter(line: string): void;
  refuse(problem: string): void;
}

function Prompt({ prompt, commands, typed, input, enter, refuse }: PromptProps) {
  const [line, setLine] = useState("");
  const [back, setBack] = useState(0);
  const [isQuiet, setQuiet] = useState(false);
  const found = matches(line, commands);
  const first = found[0];
  const isNamed =
    first !== undefined && `${line.trim().toUpperCase()} `.startsWith(`${first.name} `);
  const shown = isQuiet ? [] : found.slice(0, SHOWN);

  const recall = (step: number) => {
    const next = Math.max(0, Math.min(typed.length, back + step));
    setBack(next);
    setLine(next === 0 ? "" : (typed[typed.length - next] ?? ""));
    setQuiet(true);
  };
  const press = (event: React.KeyboardEvent) => {
    if (event.key === "ArrowUp") recall(1);
    else if (event.key === "ArrowDown") recall(-1);
    else if (event.key === "Escape") setQuiet(true);
    else if (
      event.key === "Tab" &&
      !event.shiftKey &&
      first !== undefined &&
      shown.length > 0 &&
      !isNamed
    ) {
      setLine(`${first.name} `);
    } else return;
    event.preventDefault();
  };
  // The field would join the lines, and make arguments of the later commands.
  const checkLines = (event: React.SyntheticEvent, data: DataTransfer) => {
    if (!/[\r\n]/.test(data.getData("text").trim())) return;
    event.preventDefault();
    refuse("Not pasted: the console takes one line at a time.");
  };
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        if (line.trim()) enter(line.trim());
        setLine("");
        setBack(0);
      }}
    >
      <code id="prompt">{prompt}</code>
      <input
        ref={input}
        aria-label="Command"
        aria-describedby="prompt hints"
        placeholder="Command"
        autoCapitalize="off"
        autoComplete="off"
        spellCheck={false}
        value={line}
        onChange={(event) => {
          setLine(event.target.value);
          setQuiet(false);
        }}
        onKeyDown={press}
        onPaste={(event) => checkLines(event, event.clipboardData)}
        onDrop={(event) => checkLines(event, event.dataTransfer)}
      />
      <ul id="hints" className="hints" data-single={shown.length === 1}>
        {shown.map((one) => (
          <li key={one.name}>
            <b>{one.name}</b> <code>{one.syntax}</code> <small>{one.summary}</small>
          </li>
        ))}
        {!isQuiet && found.length > SHOWN && <li>and {found.length - SHOWN} more</li>}
      </ul>
    </form>
  );
}
