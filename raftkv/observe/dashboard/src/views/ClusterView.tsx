// All nodes, what they hold, and how far each has come.

import {
  type Cluster,
  type Node,
  isAlive,
  isMute,
  lagOf,
  leaderNameOf,
  leaderOf,
  leadsSince,
  lostAt,
  membersOf,
} from "../cluster";
import { bytes, clock, count, duration, list, plural } from "../format";

export function ClusterView({ cluster }: { cluster: Cluster }) {
  return (
    <>
      <Facts cluster={cluster} />
      <Nodes cluster={cluster} />
    </>
  );
}

function Facts({ cluster }: { cluster: Cluster }) {
  const leader = leaderOf(cluster);
  const name = leaderNameOf(cluster);
  const since = leader === null ? null : leadsSince(cluster, leader);
  const teller = leader ?? cluster.nodes.find((node) => node.id === cluster.via);
  const { agreement } = cluster;
  return (
    <dl className="facts">
      <Fact name="Leader" value={name || "none"}>
        {leader !== null && since !== null && `for ${duration(cluster.at_ms - since)}`}
      </Fact>
      <Fact name="Term" value={teller ? count(teller.term) : "unknown"}>
        one more with each election
      </Fact>
      <Fact name="Data" value={teller ? bytes(teller.dataset_bytes) : "unknown"}>
        {teller && `in ${plural(teller.keys, "key")}`}
      </Fact>
      <Fact name="Same data on" value={agreement ? list(agreement.nodes) : "not compared yet"}>
        {agreement && `seen at entry ${count(agreement.index)}`}
      </Fact>
    </dl>
  );
}

function Fact(props: { name: string; value: string; children: React.ReactNode }) {
  return (
    <div>
      <dt>{props.name}</dt>
      <dd>
        <b>{props.value}</b> <small>{props.children}</small>
      </dd>
    </div>
  );
}

const COLUMNS: [string, string][] = [
  ["Node", ""],
  ["State", ""],
  ["Term", "Number of the election that the node knows of"],
  ["Committed", "Last entry of the log that a majority holds, as far as the node knows"],
  ["Applied", "Last entry of the log that is part of the node's data"],
  ["Behind", "Entries that the cluster has committed and the node has still to apply"],
  ["Round trip", "Time until the node answers the one that tells the news"],
  ["Disk", "What the node's files take, and what is free"],
  ["Version", ""],
];

function Nodes({ cluster }: { cluster: Cluster }) {
  const voters = new Map(membersOf(cluster).map((member) => [member.id, member.voter]));
  return (
    <div className="scroll">
      <table className="nodes">
        <caption>Nodes</caption>
        <thead>
          <tr>
            {COLUMNS.map(([name, meaning]) => (
              <th key={name} scope="col" title={meaning || undefined}>
                {name}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {cluster.nodes.map((node) => (
            <NodeRow
              key={node.id}
              cluster={cluster}
              node={node}
              isVoter={voters.get(node.id) ?? true}
            />
          ))}
        </tbody>
      </table>
    </div>
  );
}

function NodeRow({ cluster, node, isVoter }: { cluster: Cluster; node: Node; isVoter: boolean }) {
  const alive = isAlive(node);
  const lag = lagOf(cluster, node);
  const address = membersOf(cluster).find((member) => member.id === node.id)?.client;
  const cells = [
    node.known ? count(node.term) : "",
    node.known ? count(node.commit_index) : "",
    node.known ? count(node.applied_index) : "",
    alive ? count(lag) : "",
    alive && node.round_trip_ms !== null ? `${node.round_trip_ms.toFixed(1)} ms` : "",
    alive && node.disk_free_bytes > 0
      ? `${bytes(node.disk_used_bytes)}, ${bytes(node.disk_free_bytes)} free`
      : "",
    node.known ? node.version : "",
  ];
  return (
    <tr data-alive={alive}>
      <th scope="row">
        {node.page && node.id !== cluster.via ? (
          <a href={`//${node.page}/`} title={`Open this page at ${node.id}`}>
            {node.id}
          </a>
        ) : (
          node.id
        )}
        <small>{address}</small>
      </th>
      <td data-name="State">
        <State cluster={cluster} node={node} isVoter={isVoter} />
      </td>
      {cells.map((cell, position) => (
        <td key={position} data-name={COLUMNS[position + 2]?.[0]} className="number">
          {cell || <span aria-label="unknown">–</span>}
        </td>
      ))}
    </tr>
  );
}

function State({ cluster, node, isVoter }: { cluster: Cluster; node: Node; isVoter: boolean }) {
  const lost = lostAt(cluster, node);
  const heard = lost ? `since ${clock(lost, cluster.at_ms)}` : "";
  if (node.reach === "down") return <Badge kind="down" text="unreachable" more={heard} />;
  if (isMute(node)) {
    const isLeader = leaderNameOf(cluster) === node.id;
    return <Badge kind={isLeader ? "leader" : "idle"} text={isLeader ? "leader" : "linked"} more="" />;
  }
  if (node.reach === "silent") return <Badge kind="down" text="silent" more={heard} />;
  if (node.draining) return <Badge kind="idle" text="stopping" more="" />;
  if (!node.admitted) return <Badge kind="idle" text="joining" more="" />;
  if (!isVoter) return <Badge kind="follower" text="learner" more="does not vote" />;
  return <Badge kind={node.role} text={node.role} more="" />;
}

function Badge({ kind, text, more }: { kind: string; text: string; more: string }) {
  return (
    <>
      <span className="badge" data-kind={kind}>
        {text}
      </span>
      {more && <small>{more}</small>}
    </>
  );
}
