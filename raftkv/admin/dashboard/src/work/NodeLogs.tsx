// A node's slow log and ACL log.

import { useState } from "react";

import { clock, duration, plural } from "../format";
import { usePolled } from "./hooks";
import type { Target } from "./relay";
import type { Reply } from "./resp";
import { fieldsOf, itemsOf, numberOf, textOf } from "./text";

const EVERY_MS = 5000;
const ASKED = 100;
const SHOWN = 8;

function useRecords(target: Target, about: string, args: string[]) {
  return usePolled(target.channel, about, EVERY_MS, async () => itemsOf(await target.ask(...args)));
}

export function SlowLog({ target }: { target: Target }) {
  const { answer, problem } = useRecords(target, "slow", ["SLOWLOG", "GET", String(ASKED)]);
  return (
    <section className="card" aria-labelledby="slow">
      <h2 id="slow">Slow log of {target.node}</h2>
      <p role="alert" className="refusal">
        {problem}
      </p>
      {answer?.length === 0 && <p className="nothing">No entries.</p>}
      <Records entries={answer ?? []} show={(entry) => <Slow entry={entry} />} />
    </section>
  );
}

/** Shows the newest entries, with a button for the rest. */
function Records(props: { entries: Reply[]; show(entry: Reply): React.ReactNode }) {
  const [isAll, setAll] = useState(false);
  const { entries, show } = props;
  return (
    <>
      <ol className="records-list">
        {entries.slice(0, isAll ? ASKED : SHOWN).map((entry, place) => (
          <li key={place}>{show(entry)}</li>
        ))}
      </ol>
      {!isAll && entries.length > SHOWN && (
        <button type="button" onClick={() => setAll(true)}>
          Show {entries.length - SHOWN} more
        </button>
      )}
    </>
  );
}

function Slow({ entry }: { entry: Reply }) {
  const [, seconds, micros, args, from, name] = itemsOf(entry);
  return (
    <>
      <time>{clock(1000 * numberOf(seconds))}</time>
      <b>{Math.round(numberOf(micros) / 1000)} ms</b>
      <code>{itemsOf(args).map(textOf).join(" ")}</code>
      <small>{[textOf(name), textOf(from)].filter(Boolean).join(" ")}</small>
    </>
  );
}

const REASONS: Record<string, string> = {
  auth: "failed to authenticate",
  command: "was denied the command",
  key: "was denied the key",
  channel: "was denied the channel",
};

export function AclLog({ target }: { target: Target }) {
  const { answer, problem } = useRecords(target, "refusals", ["ACL", "LOG", String(ASKED)]);
  return (
    <section className="card" aria-labelledby="refusals">
      <h2 id="refusals">ACL log of {target.node}</h2>
      <p role="alert" className="refusal">
        {problem}
      </p>
      {answer?.length === 0 && <p className="nothing">No entries.</p>}
      <Records entries={answer ?? []} show={(entry) => <AclLogEntry fields={fieldsOf(entry)} />} />
    </section>
  );
}

function AclLogEntry({ fields }: { fields: Map<string, Reply> }) {
  const reason = textOf(fields.get("reason"));
  const times = numberOf(fields.get("count"));
  const from = /\baddr=(\S+)/.exec(textOf(fields.get("client-info")))?.[1] ?? "";
  return (
    <>
      <time>{duration(1000 * numberOf(fields.get("age-seconds")))} ago</time>
      <b>{textOf(fields.get("username"))}</b>
      <span>
        {REASONS[reason] ?? reason}{" "}
        {reason !== "auth" && <code>{textOf(fields.get("object"))}</code>}
        {times > 1 && ` ${plural(times, "time")}`}
      </span>
      <small>{from}</small>
    </>
  );
}
