// The consumer groups of a stream, each with its consumers.

import { useState } from "react";

import { count, duration, plural } from "../format";
import { type Channel, failureOf } from "./channel";
import { usePolled } from "./hooks";
import { type Binary, binaryOf, bytesOf, fieldsOf, itemsOf, numberOf, rawOf, show, textOf } from "./text";

// Reading and acknowledging need not change the key's revision, so a watch would miss them.
const EVERY_MS = 2000;
const GROUPS = 10;
const CONSUMERS_SHOWN = 5;
// XINFO CONSUMERS has no paging, so larger groups are not asked.
const CONSUMERS_MAX = 1000;

interface Consumer {
  name: Binary;
  pending: number;
  idle_ms: number;
}

interface Group {
  name: Binary;
  consumerCount: number;
  pending: number;
  /** Entries not delivered yet; null if deletions have made that unknown. */
  lag: number | null;
  delivered: string;
  /** Those with the most pending entries. */
  consumers: Consumer[];
}

async function readGroups(channel: Channel, key: Uint8Array, most: number) {
  const reply = await channel.request(["XINFO", "GROUPS", key]);
  // The key may have been deleted or replaced since its type was read.
  if (reply.kind === "error" && /^(ERR no such key|WRONGTYPE)/.test(reply.text)) return { total: 0, groups: [] };
  if (reply.kind === "error") throw failureOf(reply.text);
  const all = itemsOf(reply).map(fieldsOf);
  const groups = all.slice(0, most).map(async (fields): Promise<Group> => {
    const name = rawOf(fields.get("name"));
    const consumerCount = numberOf(fields.get("consumers"));
    const isListed = consumerCount > 0 && consumerCount <= CONSUMERS_MAX;
    const consumers = itemsOf(isListed ? await channel.request(["XINFO", "CONSUMERS", key, name]) : undefined)
      .map(fieldsOf)
      .map((one) => ({
        name: binaryOf(rawOf(one.get("name"))),
        pending: numberOf(one.get("pending")),
        idle_ms: numberOf(one.get("idle")),
      }));
    return {
      name: binaryOf(name),
      consumerCount,
      pending: numberOf(fields.get("pending")),
      lag: fields.get("lag")?.kind === "integer" ? numberOf(fields.get("lag")) : null,
      delivered: textOf(fields.get("last-delivered-id")),
      consumers: consumers.sort((a, b) => b.pending - a.pending).slice(0, CONSUMERS_SHOWN),
    };
  });
  return { total: all.length, groups: await Promise.all(groups) };
}

export function StreamGroups({ channel, name }: { channel: Channel; name: Binary }) {
  const [most, setMost] = useState(GROUPS);
  const { answer, problem } = usePolled(channel, `groups ${most} ${name}`, EVERY_MS, (node) =>
    readGroups(node, bytesOf(name), most),
  );
  if (problem) return <p className="refusal">Consumer groups are not shown: {problem}.</p>;
  if (answer === null) return null;
  if (answer.total === 0) return <p className="legend">The stream has no consumer groups.</p>;
  return (
    <>
      <div className="scroll groups" tabIndex={0} role="region" aria-label="Consumer groups">
        <table>
          <thead>
            <tr>
              <th scope="col">Consumer group</th>
              <th scope="col" title="Entries delivered and not acknowledged">
                Pending
              </th>
              <th scope="col" title="Entries not delivered yet">
                Lag
              </th>
              <th scope="col">Last delivered</th>
            </tr>
          </thead>
          {answer.groups.map((group) => (
            <GroupRows key={group.name} group={group} />
          ))}
        </table>
      </div>
      {answer.total > most && (
        <p className="legend">
          {count(most)} of {plural(answer.total, "group")}.{" "}
          <button type="button" onClick={() => setMost(most + 5 * GROUPS)}>
            Show more groups
          </button>
        </p>
      )}
    </>
  );
}

function GroupRows({ group }: { group: Group }) {
  const unlisted = group.consumerCount - group.consumers.length;
  return (
    <tbody>
      <tr>
        <th scope="row">
          {show(bytesOf(group.name))} <small>{plural(group.consumerCount, "consumer")}</small>
        </th>
        <td className="number">{count(group.pending)}</td>
        <td className="number">{group.lag === null ? "unknown" : count(group.lag)}</td>
        <td className="number">{group.delivered === "0-0" ? "nothing" : group.delivered}</td>
      </tr>
      {group.consumers.map((one) => (
        <tr key={one.name} className="consumer">
          <th scope="row">
            {show(bytesOf(one.name))} <small>idle for {duration(one.idle_ms)}</small>
          </th>
          <td className="number">{count(one.pending)}</td>
          <td colSpan={2} />
        </tr>
      ))}
      {unlisted > 0 && group.consumers.length > 0 && (
        <tr className="consumer">
          <td colSpan={4}>
            <small>and {count(unlisted)} more</small>
          </td>
        </tr>
      )}
    </tbody>
  );
}
