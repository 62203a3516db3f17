// One key: its value, TTL and history, updated live.

import { useEffect, useState } from "react";

import { bytes, count } from "../format";
import { type Channel, Failure, type WatchListener } from "./channel";
import { Confirm, type Plan } from "./Confirm";
import { writeAt } from "./edit";
import { Expiry } from "./Expiry";
import { useQuery } from "./hooks";
import { TtlEditor } from "./TtlEditor";
import { TYPES } from "./dataTypes";
import { KeyHistory } from "./KeyHistory";
import { type Found, PAGE, type Value, readKey } from "./read";
import { StreamGroups } from "./StreamGroups";
import { type Binary, bytesOf, readable, show } from "./text";
import { ValueView } from "./ValueView";

const SHOWN_MS = 4000;
// Polling interval for users who are not allowed to watch the key.
const UNWATCHED_MS = 2000;
const NOTHING: Value = { kind: "string", length: 0, text: new Uint8Array(), items: [] };

interface Props {
  channel: Channel;
  name: Binary;
  /** Whether the cluster has a leader: without one, the value may be stale. */
  isLed: boolean;
  leave(): void;
}

export function KeyCard({ channel, name, isLed, leave }: Props) {
  const key = bytesOf(name);
  const [most, setMost] = useState(PAGE);
  const { answer, problem, again } = useQuery(channel, `${most} ${name}`, async (node) => ({
    found: await readKey(node, key, most),
  }));
  const isWatched = useWatch(channel, name, again);
  useEffect(() => {
    if (isWatched || problem) return undefined;
    const timer = window.setInterval(again, UNWATCHED_MS);
    return () => window.clearInterval(timer);
  }, [isWatched, problem, again]);
  const [plan, setPlan] = useState<Plan | null>(null);
  const [done, setDone] = useState("");
  // Keep showing the previous result while more items load.
  const [last, setLast] = useState(answer);
  useEffect(() => {
    if (answer !== null) setLast(answer);
  }, [answer]);
  const found = (answer ?? last)?.found;
  const [isEdited, setEdited] = useState(false);
  const [kept, keep] = useState<Value>(NOTHING);
  const value = found?.value;
  useEffect(() => {
    if (value) keep(value);
  }, [value]);
  const isNew = useFresh(found?.revision ?? 0);
  let freshness = isWatched ? "Updates live" : "";
  if (isNew) freshness = "Changed just now";
  if (!isLed) freshness = "No leader: may be stale";

  return (
    <section className="card key" aria-labelledby="key">
      <header>
        <button type="button" className="back" onClick={leave}>
          All keys
        </button>
        <h2 id="key">{show(key) || "(empty name)"}</h2>
        {readable(key) === null && <span className="badge">binary name</span>}
        {found && <span className="badge">{TYPES[found.value.kind].label ?? found.value.kind}</span>}
        <small role="status" className={isNew && isLed ? "fresh-news" : ""}>
          {done || (found ? freshness : "")}
        </small>
      </header>
      {problem && (
        <p role="alert" className="refusal">
          {problem}.
        </p>
      )}
      {found && <Facts channel={channel} name={name} found={found} />}
      {found?.value.kind === "stream" && <StreamGroups channel={channel} name={name} />}
      {found !== undefined && (
        <>
          <ValueView
            channel={channel}
            name={name}
            value={found?.value ?? (isEdited ? { ...kept, items: [] } : NOTHING)}
            isGone={found === null}
            more={() => setMost(most + 5 * PAGE)}
            plan={setPlan}
            edited={setEdited}
            create={(kind) => keep({ ...NOTHING, kind })}
          >
            {found && (
              <>
                <TtlEditor channel={channel} name={name} endsAt_ms={found.endsAt_ms} />
                <button type="button" onClick={() => setPlan(deletion(channel, name, found))}>
                  Delete
                </button>
              </>
            )}
          </ValueView>
          <KeyHistory channel={channel} name={name} found={found} plan={setPlan} />
        </>
      )}
      {plan && (
        <Confirm
          plan={plan}
          close={(result) => {
            setPlan(null);
            setDone(result);
            again();
            window.setTimeout(() => setDone(""), SHOWN_MS);
          }}
        />
      )}
    </section>
  );
}

/** Watch a key for changes; return whether the watch is active. */
function useWatch(channel: Channel, name: Binary, changed: () => void): boolean {
  const [isWatched, setWatched] = useState(false);
  const [round, setRound] = useState(0);
  const { generation } = channel;
  useEffect(() => {
    let isOver = false;
    let end: (() => void) | null = null;
    const listener: WatchListener = (what) => {
      if (what === "events") changed();
      // FLUSHALL or a large burst of changes ends a watch; start a new one.
      if (what === "compacted" && !isOver) setRound((one) => one + 1);
    };
    channel.watch(bytesOf(name), listener).then(
      (stop) => {
        end = stop;
        if (isOver) stop();
        // Reload, in case the key changed before the watch began.
        else changed();
        setWatched(!isOver);
      },
      () => setWatched(false),
    );
    return () => {
      isOver = true;
      end?.();
    };
  }, [channel, generation, name, changed, round]);
  return isWatched;
}

/** Whether the revision changed a moment ago; false for the first one seen. */
function useFresh(revision: number): boolean {
  const [seen, setSeen] = useState({ revision, isNew: false });
  useEffect(() => {
    setSeen((before) => {
      if (before.revision === revision) return before;
      return { revision, isNew: before.revision !== 0 && revision !== 0 };
    });
    const timer = window.setTimeout(() => setSeen({ revision, isNew: false }), SHOWN_MS);
    return () => window.clearTimeout(timer);
  }, [revision]);
  return seen.isNew;
}

function Facts({ channel, name, found }: { channel: Channel; name: Binary; found: Found }) {
  const { value, size, endsAt_ms, revision } = found;
  const [one, many] = TYPES[value.kind].nouns;
  return (
    <dl className="about">
      <div>
        <dt>Length</dt>
        <dd>
          {count(value.length)} {value.length === 1 ? one : many}
        </dd>
      </div>
      <div>
        <dt>In memory</dt>
        <dd>{bytes(size)}</dd>
      </div>
      <div>
        <dt>Expires</dt>
        <dd>
          <Expiry channel={channel} name={name} endsAt_ms={endsAt_ms} />
        </dd>
      </div>
      <div>
        <dt>Revision</dt>
        <dd>{count(revision)}</dd>
      </div>
    </dl>
  );
}

function deletion(channel: Channel, name: Binary, found: Found): Plan {
  const key = bytesOf(name);
  const [one, many] = TYPES[found.value.kind].nouns;
  const amount = `${count(found.value.length)} ${found.value.length === 1 ? one : many}`;
  return {
    title: `Delete ${show(key)}?`,
    meaning: `The key and its ${amount} will be deleted. If another client changes the key first, nothing is deleted.`,
    action: "Delete",
    isDestructive: true,
    done: "Deleted",
    run: async () => {
      if (await writeAt(channel, key, found.revision, [["DEL", key]])) return;
      throw new Failure("refused", "the key has just changed. Review it and try again");
    },
  };
}
