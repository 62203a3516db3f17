// The console. It has its own connection, so its connection state affects no other view.

import { useEffect, useRef, useState } from "react";

import type { Credentials } from "../login";
import type { Channel } from "./channel";
import { Confirm, type Plan, describeFailure } from "./Confirm";
import { useQuery, useChannel } from "./hooks";
import { type Command, catalogueOf, dangerOf, matches, unsupportedReason, parseLine } from "./commandLine";
import { ReplyView } from "./ReplyView";
import type { Reply } from "./resp";
import { show } from "./text";

const LINES_MAX = 200;
const SHOWN = 7;

// Command history, kept when the user switches views.
const typed: string[] = [];

interface Entry {
  number: number;
  line: string;
  /** Null until the reply arrives. */
  reply: Reply | null;
  problem: string;
}

interface Props {
  address: string;
  credentials: Credentials | null;
  /** The initial database. */
  database: number;
}

export function Console({ address, credentials, database }: Props) {
  const channel = useChannel(address, credentials, database);
  return (
    <section className="card console" aria-labelledby="console">
      <h2 id="console">Console</h2>
      {channel && <Lines channel={channel} />}
    </section>
  );
}

function Lines({ channel }: { channel: Channel }) {
  const [entries, setEntries] = useState<Entry[]>([]);
  const [plan, setPlan] = useState<Plan | null>(null);
  const { answer } = useQuery(channel, "docs", async (node) =>
    catalogueOf(await node.ask("COMMAND", "DOCS")),
  );
  const number = useRef(0);
  const log = useRef<HTMLDivElement>(null);

  const add = (line: string, reply: Reply | null, problem = ""): number => {
    number.current += 1;
    const entry = { number: number.current, line, reply, problem };
    setEntries((before) => [...before, entry].slice(-LINES_MAX));
    return entry.number;
  };
  useEffect(() => {
    channel.onPush = (items) =>
      add("", items.length === 1 ? (items[0] as Reply) : { kind: "push", items });
  }, [channel]);
  useEffect(() => {
    // Scroll to the end, or to the start of the last entry if it does not fit.
    const last = log.current?.lastElementChild;
    if (!(last instanceof HTMLElement) || log.current === null) return;
    const end = log.current.scrollHeight - log.current.clientHeight;
    log.current.scrollTo({ top: Math.min(end, last.offsetTop - log.current.offsetTop) });
  }, [entries]);

  const send = async (line: string, args: Uint8Array[]) => {
    const own = add(line, null);
    const finish = (change: Partial<Entry>) =>
      setEntries((before) =>
        before.map((one) => (one.number === own ? { ...one, ...change } : one)),
      );
    try {
      finish({ reply: await channel.request(args) });
    } catch (error) {
      finish({ problem: describeFailure(error) });
    }
  };
  const enter = (line: string) => {
    if (typed[typed.length - 1] !== line) typed.push(line);
    const args = parseLine(line);
    if (typeof args === "string") {
      add(line, null, `Not sent: ${args}.`);
      return;
    }
    const names = args.map(show);
    const reason = unsupportedReason(names);
    const danger = dangerOf(names);
    if (reason) add(line, null, `Not sent: ${reason}.`);
    else if (!danger) void send(line, args);
    else {
      setPlan({
        title: `Send ${names.slice(0, 3).join(" ")}?`,
        meaning: danger,
        action: "Send",
        isDestructive: true,
        done: "",
        run: async () => void send(line, args),
      });
    }
  };
  return (
    <>
      <div className="log" ref={log} role="log" tabIndex={0} aria-labelledby="console">
        {entries.length === 0 && (
          <p className="nothing">
            Enter a command, such as GET user:7. Tab completes; the arrow keys recall earlier
            commands.
          </p>
        )}
        {entries.map((entry) => (
          <div key={entry.number} className="entered">
            {entry.line && <code>{entry.line}</code>}
            {entry.reply && <ReplyView reply={entry.reply} />}
            {entry.problem && <span className="refusal">{entry.problem}</span>}
            {!entry.reply && !entry.problem && (
              <small>
                waiting for a reply …{" "}
                <button type="button" onClick={() => channel.restart()}>
                  Stop
                </button>
              </small>
            )}
          </div>
        ))}
      </div>
      <Prompt commands={answer ?? []} enter={enter} />
      {plan && <Confirm plan={plan} close={() => setPlan(null)} />}
    </>
  );
}

function Prompt({ commands, enter }: { commands: Command[]; enter(line: string): void }) {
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
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        if (line.trim()) enter(line.trim());
        setLine("");
        setBack(0);
      }}
    >
      <input
        aria-label="Command"
        aria-describedby="hints"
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
