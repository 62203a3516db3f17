// Sends one request, and shows where its time went.

import { useState } from "react";

import { leaderOf } from "../cluster";
import type { Context } from "../context";
import type { Channel } from "./channel";
import { describeFailure } from "./Confirm";
import { DatabaseSelect } from "./DatabaseSelect";
import { useChannel } from "./hooks";
import { dangerOf, lineOf } from "./commandLine";
import { ReplyView } from "./ReplyView";
import type { Reply } from "./resp";
import { type Step, stepsOf } from "./trace";

const EXAMPLE = "SET raftkv:example hello NX EX 60";
// These commands would change the connection for later requests.
const LASTING = /^(MULTI|WATCH|QUIT|[PS]?(UN)?SUBSCRIBE|RAFT TRACE)\b/i;

interface Props {
  context: Context;
  channel: Channel;
}

interface Outcome {
  reply?: Reply;
  steps?: Step[];
  problem?: string;
}

export function RequestTrace({ context, channel: here }: Props) {
  const { cluster } = context.live;
  const [line, setLine] = useState(EXAMPLE);
  const [outcome, setOutcome] = useState<Outcome>({});
  const [busy, setBusy] = useState<Channel | null>(null);
  // The leader sees every step. If the browser cannot reach it, use this page's node.
  const leader = leaderOf(cluster);
  const elsewhere = leader !== null && leader.id !== cluster.via ? leader.page : "";
  const there = useChannel(elsewhere, context.credentials, context.database);
  const isThere = leader !== null && there?.state.phase === "open";
  const [channel, node] = isThere ? [there, leader.id] : [here, cluster.via];

  const submit = async (event: React.FormEvent) => {
    event.preventDefault();
    if (busy !== null) return;
    setBusy(channel);
    setOutcome({});
    setOutcome(await follow(channel, node, line));
    setBusy(null);
  };
  return (
    <section className="card follow" aria-labelledby="follow">
      <h2 id="follow">Follow a request</h2>
      <p className="legend">
        Send a command and see where its time goes. The command is really executed.
      </p>
      <form onSubmit={submit}>
        <DatabaseSelect context={context} />
        <input
          aria-label="Request"
          autoCapitalize="off"
          autoComplete="off"
          spellCheck={false}
          value={line}
          onChange={(event) => setLine(event.target.value)}
        />
        <button type="submit" disabled={!line.trim()}>
          Send to {node}
        </button>
      </form>
      <div role="status">
        {busy && (
          <small>
            waiting for a reply …{" "}
            <button type="button" onClick={() => busy.restart()}>
              Stop
            </button>
          </small>
        )}
        {outcome.steps && <Steps steps={outcome.steps} />}
        {outcome.reply && (
          <div className="entered">
            <b>result</b>{" "}
            <ReplyView reply={outcome.reply} />
          </div>
        )}
        {outcome.problem && <p className="refusal">{outcome.problem}</p>}
      </div>
    </section>
  );
}

async function follow(channel: Channel, node: string, line: string): Promise<Outcome> {
  const { args, words, problem } = lineOf(line);
  if (problem) return { problem: `Not sent: ${problem}.` };
  if (words[0]?.toUpperCase() === "SELECT") return { problem: "Not sent: choose the database from the list." };
  const danger = dangerOf(words, channel.database);
  if (danger || LASTING.test(words.join(" "))) {
    return { problem: `Not sent. ${danger} Use the console under Data for this command.` };
  }
  let reply: Reply;
  try {
    await channel.ask("RAFT", "TRACE", "NEXT");
  } catch (error) {
    return { problem: `Not sent: ${(error as Error).message}` };
  }
  try {
    reply = await channel.request(args);
  } catch (error) {
    return { problem: describeFailure(error) };
  }
  const steps = await channel.ask("RAFT", "TRACE", "LAST").then(
    (trace) => stepsOf(trace, node),
    () => [],
  );
  return steps.length > 0 ? { reply, steps } : { reply, problem: `${node} returned no trace.` };
}

function Steps({ steps }: { steps: Step[] }) {
  const total = Math.max(1, ...steps.map((step) => step.at_us));
  const share = (us: number) => `${(100 * us) / total}%`;
  return (
    <ol aria-label="Steps, with the time since the first byte">
      {steps.map((step, place) => (
        <li key={place}>
          <span>
            <b>{step.name}</b> <small>{step.meaning}</small>
          </span>
          <span className="span" aria-hidden="true">
            <i style={{ marginLeft: share(step.from_us), width: share(step.at_us - step.from_us) }} />
          </span>
          <span className="when">at {(step.at_us / 1000).toFixed(2)} ms</span>
        </li>
      ))}
    </ol>
  );
}
