// One key: its value, TTL and history, updated live. Its buttons only open the dialog that writes.

import { useEffect, useMemo, useState } from "react";

import { bytes, count } from "../format";
import { type Channel, Failure, type WatchListener } from "./channel";
import { Done, ignoreRepeat } from "./Confirm";
import { TYPES, labelOf } from "./dataTypes";
import { Editor } from "./Editor";
import { Expiry } from "./Expiry";
import { useQuery } from "./hooks";
import { KeyHistory } from "./KeyHistory";
import { type Found, PAGE, readKey, tryGet } from "./read";
import { StreamGroups } from "./StreamGroups";
import { type Binary, bytesOf, nameOf, readable } from "./text";
import { ValueView } from "./ValueView";
import { type Write, creation, deletion, expiry } from "./writes";

const SHOWN_MS = 4000;
// Polling interval for users who are not allowed to watch the key.
const UNWATCHED_MS = 2000;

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
  // Only an attempt reveals whether the user may run KV GET, so one is made per connection.
  const mayGet = useMemo(() => ({ answer: undefined as boolean | undefined }), [channel, channel.generation]);
  const { answer, problem, again } = useQuery(channel, name, async (node) => {
    const found = await readKey(node, key, most);
    if (found) mayGet.answer ??= await tryGet(node, key, found);
    return { found };
  });
  useEffect(again, [again, most]);
  const watch = useWatch(channel, name, again);
  const isWatched = watch === "active";
  useEffect(() => {
    if (isWatched || problem) return undefined;
    const timer = window.setInterval(again, UNWATCHED_MS);
    return () => window.clearInterval(timer);
  }, [isWatched, problem, again]);
  const [wanted, setWanted] = useState<Write | null>(null);
  const [done, setDone] = useState("");
  const offer = (write: Write) => {
    setDone("");
    setWanted(write);
  };
  const found = answer?.found;
  const isNew = useFresh(found?.revision ?? 0);
  let freshness = isWatched ? "Updates live" : "";
  if (isNew) freshness = "Changed just now";
  if (!isLed) freshness = "No leader: may be stale";

  return (
    <section className="card key" aria-labelledby="key" onKeyDownCapture={ignoreRepeat}>
      <header>
        <button type="button" className="back" onClick={leave}>
          All keys
        </button>
        <h2 id="key">{nameOf(key)}</h2>
        {readable(key) === null && <span className="badge">binary name</span>}
        {found && <span className="badge">{labelOf(found.value.kind)}</span>}
        <small role="status" className={isNew && isLed ? "fresh-news" : ""}>
          {found && freshness}
        </small>
      </header>
      {problem && (
        <p role="alert" className="refusal">
          {problem}.
        </p>
      )}
      {found && <Facts channel={channel} name={name} found={found} />}
      {found?.value.kind === "stream" && <StreamGroups channel={channel} name={name} />}
      {found && (
        <ValueView keyName={key} found={found} more={() => setMost(most + 5 * PAGE)} offer={offer}>
          <button type="button" onClick={() => offer(expiry(key, found))}>
            Set TTL
          </button>
          <button type="button" onClick={() => offer(deletion(key, found, watch !== "denied" && mayGet.answer !== false))}>
            Delete
          </button>
        </ValueView>
      )}
      {found === null && (
        <>
          <p className="nothing">There is no such key. It appears here once it is created.</p>
          <div className="actions">
            <button type="button" onClick={() => offer(creation(key, "string"))}>
              Create as a string
            </button>
            <button type="button" onClick={() => offer(creation(key, "ReJSON-RL"))}>
              Create as JSON
            </button>
          </div>
        </>
      )}
      {found !== undefined && <KeyHistory channel={channel} name={name} found={found} reading={answer} offer={offer} />}
      {wanted && (
        <Editor
          channel={channel}
          keyName={key}
          revision={found?.revision ?? 0}
          wanted={wanted}
          close={(result) => {
            setWanted(null);
            setDone(result);
            again();
          }}
        />
      )}
      <Done text={done} clear={setDone} />
    </section>
  );
}

/** Watch a key for changes; return the state of the watch. */
function useWatch(channel: Channel, name: Binary, changed: () => void) {
  const [state, setState] = useState<"none" | "active" | "denied">("none");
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
        setState(isOver ? "none" : "active");
      },
      (error: unknown) => setState(error instanceof Failure && error.reply.startsWith("NOPERM") ? "denied" : "none"),
    );
    return () => {
      isOver = true;
      end?.();
    };
  }, [channel, generation, name, changed, round]);
  return state;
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
