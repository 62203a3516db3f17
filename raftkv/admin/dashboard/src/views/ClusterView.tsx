// The Cluster view: a summary, and tables of the nodes, the databases, the caches and the search indexes.

import {
  type CacheReport,
  type Cluster,
  type DatabaseReport,
  type IndexReport,
  type Node,
  cachesOf,
  isAlive,
  dataMatchOf,
  dataReporterOf,
  differingNodes,
  isAwaited,
  lagOf,
  leaderNameOf,
  leaderOf,
  leadsSince,
  leastAge,
  lostAt,
  memberRoleOf,
  membersOf,
} from "../cluster";
import { bytes, clock, count, duration, list, plural } from "../format";

// As for the warning of a node.
const NEAR_LIMIT_SHARE = 0.9;

export function ClusterView({ cluster }: { cluster: Cluster }) {
  return (
    <>
      <Facts cluster={cluster} />
      <Nodes cluster={cluster} />
      <Databases cluster={cluster} />
      <Caches rules={cachesOf(cluster)} />
      <Indexes cluster={cluster} />
    </>
  );
}

function Facts({ cluster }: { cluster: Cluster }) {
  const leader = leaderOf(cluster);
  const name = leaderNameOf(cluster);
  const since = leader === null ? null : leadsSince(cluster, leader);
  const reporter = leader ?? cluster.nodes.find((node) => node.id === cluster.via);
  const holder = dataReporterOf(cluster);
  return (
    <dl className="facts">
      <Fact name="Leader" value={name || "none"}>
        {leader !== null && since !== null && `for ${duration(cluster.at_ms - since)}`}
      </Fact>
      <Fact name="Term" value={reporter ? count(reporter.term) : "unknown"}>
        increases with each election
      </Fact>
      <Fact name="Data" value={holder ? bytes(holder.dataset_bytes) : "unknown"}>
        {holder && `in ${plural(holder.keys, "key")}`}
      </Fact>
      <Match cluster={cluster} />
      <Backups cluster={cluster} />
      <FileChecks cluster={cluster} />
    </dl>
  );
}

/** The oldest check among the responding nodes, and their repairs since they started. */
function FileChecks({ cluster }: { cluster: Cluster }) {
  const nodes = cluster.nodes.filter(isAlive);
  const times = nodes.map((node) => node.files_checked_ms);
  if (times.length === 0) return null;
  const repairs = nodes.flatMap(({ id, file_repairs }) => (file_repairs ? `${plural(file_repairs, "repair")} on ${id}` : []));
  return (
    <Fact name="Files checked" value={`${duration(Math.max(0, cluster.at_ms - Math.min(...times)))} ago`}>
      {repairs.length > 0 ? list(repairs) : "no repairs"}
    </Fact>
  );
}

function Backups({ cluster }: { cluster: Cluster }) {
  const backup = leastAge(cluster, "backup_age_s");
  const archive = leastAge(cluster, "archive_lag_s");
  if (backup === null || archive === null) return null;
  return (
    <Fact name="Last backup" value={backup < 0 ? "none recorded" : `${duration(backup * 1000)} ago`}>
      {archive < 0 ? "no archive recorded" : `archive ${duration(archive * 1000)} behind`}
    </Fact>
  );
}

/** Names every responding node that holds data: as matching, as differing or as not compared yet. */
function Match({ cluster }: { cluster: Cluster }) {
  const { index, nodes, others } = dataMatchOf(cluster);
  const differing = others.filter((id) => differingNodes(cluster).includes(id));
  const open = others.filter((id) => !differing.includes(id));
  if (nodes.length === 0 && others.length < 2) {
    return (
      <Fact name="Data matches on" value="–">
        no other node to compare with
      </Fact>
    );
  }
  const notes = [
    nodes.length > 0 && `checked up to entry ${count(index)}`,
    differing.length > 0 && `differs on ${list(differing)}`,
    open.length > 0 && `${list(open)} not compared yet`,
  ];
  return (
    <Fact name="Data matches on" value={list(nodes) || "–"}>
      {notes.filter(Boolean).join("; ")}
    </Fact>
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
  ["Term", "The node's current Raft term"],
  ["Committed", "Last log index that the node knows to be committed"],
  ["Applied", "Last log index that the node has applied"],
  ["Lag", "Committed entries that the node has not applied yet"],
  ["Round trip", "Round-trip time from the node that serves this page"],
  ["Disk", "Disk space used by the node, and free space"],
  ["Version", ""],
];

function Head({ columns }: { columns: [string, string][] }) {
  return (
    <thead>
      <tr>
        {columns.map(([name, meaning]) => (
          <th key={name} scope="col" title={meaning || undefined}>
            {name}
          </th>
        ))}
      </tr>
    </thead>
  );
}

function Nodes({ cluster }: { cluster: Cluster }) {
  return (
    <div className="scroll">
      <table className="nodes">
        <caption>Nodes</caption>
        <Head columns={COLUMNS} />
        <tbody>
          {cluster.nodes.map((node) => (
            <NodeRow key={node.id} cluster={cluster} node={node} />
          ))}
        </tbody>
      </table>
    </div>
  );
}

function NodeRow({ cluster, node }: { cluster: Cluster; node: Node }) {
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
          <a href={`//${node.page}/`} title={`Open this page on ${node.id}`}>
            {node.id}
          </a>
        ) : (
          node.id
        )}
        <small>{address}</small>
      </th>
      <td data-name="State">
        <State cluster={cluster} node={node} />
      </td>
      {cells.map((cell, position) => (
        <td key={position} data-name={COLUMNS[position + 2]?.[0]} className="number" data-unknown={!cell}>
          {cell || <span aria-label="unknown">–</span>}
        </td>
      ))}
    </tr>
  );
}

function State({ cluster, node }: { cluster: Cluster; node: Node }) {
  const lost = lostAt(cluster, node);
  const heard = lost ? `since ${clock(lost, cluster.at_ms)}` : "";
  if (node.reach === "down") return <Badge kind="down" text="unreachable" more={heard} />;
  if (node.busy) return <Badge kind="busy" text={`busy for ${duration(node.busy.duration_ms)}`} more="" />;
  if (isAwaited(node)) {
    const isLeader = leaderNameOf(cluster) === node.id;
    return <Badge kind={isLeader ? "leader" : "idle"} text={isLeader ? "leader" : "connected"} more="" />;
  }
  if (node.reach === "silent") return <Badge kind="down" text="not responding" more={heard} />;
  if (node.draining) return <Badge kind="idle" text="stopping" more="" />;
  if (!node.admitted) return <Badge kind="idle" text="joining" more="" />;
  const role = memberRoleOf(cluster, node.id);
  if (role === "witness") {
    return <Badge kind="follower" text={role} more={node.role === "leader" ? "hands over" : "holds no data"} />;
  }
  if (role !== "voter") return <Badge kind="follower" text={role} more="does not vote" />;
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

const DATABASE_COLUMNS: [string, string][] = [
  ["Database", ""],
  ["State", ""],
  ["Memory", "The size of its keys, as maxmemory counts it"],
  ["Limit", "At its limit, a database refuses writes that add data"],
];

function Databases({ cluster }: { cluster: Cluster }) {
  const databases = dataReporterOf(cluster)?.databases ?? [];
  // The summary already shows the size of a cluster that uses only database 0.
  if (databases.every((one) => one.db === 0 && one.bytes_max === 0)) return null;
  return (
    <div className="scroll caches">
      <table className="nodes">
        <caption>Databases</caption>
        <Head columns={DATABASE_COLUMNS} />
        <tbody>
          {databases.map((one) => (
            <DatabaseRow key={one.db} database={one} />
          ))}
        </tbody>
      </table>
    </div>
  );
}

function DatabaseRow({ database }: { database: DatabaseReport }) {
  const { db, used_bytes, bytes_max } = database;
  const state = bytes_max > 0 ? `${Math.floor((100 * used_bytes) / bytes_max)}% full` : "no limit";
  return (
    <tr>
      <th scope="row">Database {db}</th>
      <td data-name="State">
        <Badge kind={bytes_max > 0 && used_bytes >= NEAR_LIMIT_SHARE * bytes_max ? "busy" : "follower"} text={state} more="" />
      </td>
      <td data-name="Memory" className="number">
        {bytes(used_bytes)}
      </td>
      <td data-name="Limit" className="number" data-unknown={bytes_max === 0}>
        {bytes_max > 0 ? bytes(bytes_max) : "–"}
      </td>
    </tr>
  );
}

const CACHE_COLUMNS: [string, string][] = [
  ["Rule", "The rule with the longest prefix applies to a key"],
  ["Kind", ""],
  ["Size", "A full cache is normal: it evicts its least recently used keys"],
  ["Keys", ""],
  ["Hit rate", "Reads that found their key, on all responding nodes since they started"],
  ["Evicted", "Keys evicted so far"],
];

function Caches({ rules }: { rules: CacheReport[] }) {
  if (rules.length === 0) return null;
  return (
    <div className="scroll caches">
      <table className="nodes">
        <caption>Caches</caption>
        <Head columns={CACHE_COLUMNS} />
        <tbody>
          {rules.map((rule) => (
            <CacheRow key={`${rule.db} ${rule.prefix}`} rule={rule} />
          ))}
        </tbody>
      </table>
    </div>
  );
}

function CacheRow({ rule }: { rule: CacheReport }) {
  const isCache = rule.bytes_max > 0;
  const reads = rule.hits + rule.misses;
  const cells = [
    `${bytes(rule.used_bytes)} of ${bytes(rule.bytes_max)}`,
    count(rule.keys),
    reads > 0 ? `${((100 * rule.hits) / reads).toFixed(1)}%` : "no reads",
    count(rule.evicted_keys),
  ];
  return (
    <tr>
      <th scope="row">
        Database {rule.db}
        <small>{rule.prefix ? `prefix ${rule.prefix}` : "all keys"}</small>
      </th>
      <td data-name="Kind">
        <Badge kind="follower" text={isCache ? "cache" : "keep"} more={isCache ? "" : "never evicted"} />
      </td>
      {cells.map((cell, position) => (
        <td key={position} data-name={CACHE_COLUMNS[position + 2]?.[0]} className="number" data-unknown={!isCache}>
          {isCache ? cell : "–"}
        </td>
      ))}
    </tr>
  );
}

const INDEX_COLUMNS: [string, string][] = [
  ["Index", ""],
  ["State", "Each data node builds its own copy"],
  ["Documents", ""],
  ["Left out", "Documents with a value that does not fit its field"],
  ["Memory", "An estimate for one node, without the documents"],
  ["Searches", "On all responding nodes since they built the index"],
];

function Indexes({ cluster }: { cluster: Cluster }) {
  const { search_indexes: indexes = [], search_index_count: total = 0 } = dataReporterOf(cluster) ?? {};
  if (indexes.length === 0) return null;
  return (
    <div className="scroll caches">
      <table className="nodes">
        <caption>Search indexes{total > indexes.length && ` (the first ${indexes.length} of ${count(total)})`}</caption>
        <Head columns={INDEX_COLUMNS} />
        <tbody>
          {indexes.map((index) => (
            <IndexRow key={index.name} index={index} nodes={cluster.nodes.filter(isAlive)} />
          ))}
        </tbody>
      </table>
    </div>
  );
}

function IndexRow({ index, nodes }: { index: IndexReport; nodes: Node[] }) {
  const copies = nodes.flatMap(({ id, search_indexes }) =>
    search_indexes.filter((one) => one.name === index.name).map((one) => ({ ...one, id })),
  );
  const state = ["unavailable", "building"].find((worst) => copies.some((one) => one.state === worst)) ?? "ready";
  const places = copies
    .filter((one) => one.state === state)
    .map((one) => (state === "building" ? `${one.id} (${Math.floor(100 * one.progress)}%)` : one.id));
  const kind = state === "ready" ? "follower" : state === "building" ? "busy" : "down";
  const searches = copies.reduce((sum, one) => sum + one.searches, 0);
  const cells = [count(index.documents), count(index.failures), bytes(index.used_bytes), count(searches)];
  return (
    <tr>
      <th scope="row">{index.name || '""'}</th>
      <td data-name="State">
        <Badge kind={kind} text={state} more={`on ${list(places)}`} />
      </td>
      {cells.map((cell, position) => (
        <td key={position} data-name={INDEX_COLUMNS[position + 2]?.[0]} className="number">
          {cell}
        </td>
      ))}
    </tr>
  );
}
