// The Top view: the clients that send the most commands, and the keys that they use most.

import { useState } from "react";

import type { Cluster } from "../cluster";
import { bytes, count, list } from "../format";
import { linkTo, useRoute } from "../route";
import type { Channel, Failure } from "./channel";
import { usePolled } from "./hooks";
import { Rate, perSecond } from "./Rate";
import { cannotRelay } from "./relay";
import type { Reply } from "./resp";
import { bytesOf, fieldsOf, nameOf, toAddress } from "./text";
import { type HotKey, type Top, topOf } from "./top";

const EVERY_MS = 1000;
const ASKED = 50;
const SHOWN = 15;

interface Props {
  cluster: Cluster;
  channel: Channel;
}

async function readTop(channel: Channel, cluster: Cluster): Promise<Top> {
  try {
    return topOf(fieldsOf(await channel.ask("RAFT", "ON", "*", "RAFT", "TOP", ASKED)));
  } catch (error) {
    if (!cannotRelay(error)) throw error;
    const own = await channel.ask("RAFT", "TOP", ASKED);
    const refusal: Reply = { kind: "error", text: (error as Failure).reply };
    return topOf(new Map(cluster.nodes.map(({ id }) => [id, id === cluster.via ? own : refusal])));
  }
}

export function TopView({ cluster, channel }: Props) {
  const { answer, problem } = usePolled(channel, "top", EVERY_MS, (node) => readTop(node, cluster));
  const [paused, pause] = useState<Top | null>(null);
  const operate = linkTo({ view: "operate", database: useRoute().database });
  const top = paused ?? (problem ? null : answer);
  if (top === null || !top.isMeasured) {
    return (
      <section className="card" aria-labelledby="sources">
        <h2 id="sources">Busiest clients and hottest keys</h2>
        <p className={problem ? "refusal" : "nothing"} role="status">
          {problem ? `${problem}.` : "Measuring …"}
        </p>
        {top && <Missing top={top} />}
      </section>
    );
  }
  return (
    <>
      <section className="card top" aria-labelledby="sources">
        <header className="heading">
          <h2 id="sources">
            Busiest clients <small>{perSecond(top.commands)} commands/s in total</small>
          </h2>
          <button type="button" aria-pressed={paused !== null} onClick={() => pause(paused ? null : top)}>
            Pause
          </button>
        </header>
        <Missing top={top} />
        <Sources top={top} />
        <p className="legend">
          Connections with the same host, user and name count as one client. <a href={operate}>Operate</a> lists
          each, and can disconnect it.
        </p>
      </section>
      <section className="card top" aria-labelledby="hot">
        <h2 id="hot">
          Hottest keys {top.isSampled && <small>estimated from a sample of the commands</small>}
        </h2>
        <Keys keys={top.keys.slice(0, SHOWN)} />
      </section>
    </>
  );
}

function Missing({ top }: { top: Top }) {
  const reasons = [...new Set(top.missing.map(([, reason]) => reason))];
  if (reasons.length === 0) return null;
  return (
    <p className="partial">
      <b>Without {list(top.missing.map(([node]) => node))}.</b> {reasons.join(". ")}.
    </p>
  );
}

function Head({ names }: { names: string[] }) {
  return (
    <thead>
      <tr>
        {names.map((name) => (
          <th key={name} scope="col">
            {name}
          </th>
        ))}
      </tr>
    </thead>
  );
}

function Sources({ top }: { top: Top }) {
  const most = top.sources[0]?.commands ?? 0;
  if (top.sources.length === 0) return <p className="nothing">No client is sending commands.</p>;
  return (
    <table>
      <Head names={["Client", "Commands/s", "Share", "In/s", "Out/s", "Connections"]} />
      <tbody>
        {top.sources.slice(0, SHOWN).map((one) => (
          <tr key={JSON.stringify([one.host, one.user, one.name, one.gateway])}>
            <th scope="row">
              {one.name || one.host}
              <small>
                {one.name && `${one.host}, `}user {one.user}, on {list(one.nodes)}
                {one.gateway && `, through the gateway ${one.gateway}`}
              </small>
            </th>
            <td>
              <Rate value={one.commands} most={most} />
            </td>
            <td className="number">{Math.round((100 * one.commands) / Math.max(top.commands, most, 1))} %</td>
            <td className="number">{bytes(one.bytesIn)}</td>
            <td className="number">{bytes(one.bytesOut)}</td>
            <td className="number">{count(one.connections)}</td>
          </tr>
        ))}
      </tbody>
    </table>
  );
}

function Keys({ keys }: { keys: HotKey[] }) {
  const most = Math.max(0, ...keys.map((one) => one.reads + one.writes));
  if (keys.length === 0) return <p className="nothing">No key is being used.</p>;
  return (
    <table>
      <Head names={["Key", "Accesses/s", "Reads/s", "Writes/s"]} />
      <tbody>
        {keys.map((one, place) => (
          <tr key={one.key === null || one.isCut ? place : `${one.database} ${one.key}`}>
            <th scope="row">
              <KeyName hot={one} />
              {one.database !== 0 && <small>database {one.database}</small>}
            </th>
            <td>
              <Rate value={one.reads + one.writes} most={most} />
            </td>
            <td className="number">{perSecond(one.reads)}</td>
            <td className="number">{perSecond(one.writes)}</td>
          </tr>
        ))}
      </tbody>
    </table>
  );
}

function KeyName({ hot: { key, isCut, database } }: { hot: HotKey }) {
  if (key === null) return <span className="nothing">(a key that you may not read)</span>;
  const name = nameOf(bytesOf(key));
  if (isCut) return <>{name} …</>;
  return <a href={linkTo({ view: "data", item: toAddress(key), database })}>{name}</a>;
}
