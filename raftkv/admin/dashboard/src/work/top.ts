// The replies of RAFT TOP as rates, added up over the nodes. Pure.

import { plain } from "./channel";
import type { Reply } from "./resp";
import { type Binary, binaryOf, fieldsOf, itemsOf, numberOf, rawOf, textOf } from "./text";

/** The connections with the same host, user, name and gateway. Figures are per second. */
export interface Source {
  host: string;
  name: string;
  user: string;
  gateway: string;
  nodes: string[];
  connections: number;
  commands: number;
  bytesIn: number;
  bytesOut: number;
}

export interface HotKey {
  database: number;
  /** Null if the user may not read the key. */
  key: Binary | null;
  /** Whether `key` is only the beginning of the name. */
  isCut: boolean;
  reads: number;
  writes: number;
}

export interface Top {
  /** False until a node has measured for a second. */
  isMeasured: boolean;
  /** Whether the figures of keys are estimates. */
  isSampled: boolean;
  commands: number;
  sources: Source[];
  keys: HotKey[];
  /** The nodes that sent no figures, each with the reason. */
  missing: [node: string, reason: string][];
}

/** Return the commands per second by client id; null during the first second. */
export function ratesOf(reply: Reply): Map<string, number> | null {
  const top = fieldsOf(reply);
  const span_ms = numberOf(top.get("span_ms"));
  if (span_ms === 0) return null;
  const clients = itemsOf(top.get("clients")).map(fieldsOf);
  return new Map(clients.map((one) => [textOf(one.get("id")), (1000 * numberOf(one.get("commands"))) / span_ms]));
}

/** Add up the replies of the nodes; the lists begin with the busiest. */
export function topOf(replies: Map<string, Reply>): Top {
  const total: Top = { isMeasured: false, isSampled: false, commands: 0, sources: [], keys: [], missing: [] };
  const sources = new Map<string, Source>();
  const keys = new Map<string, HotKey>();
  for (const [node, reply] of replies) {
    if (reply.kind === "error") total.missing.push([node, plain(reply.text)]);
    const top = fieldsOf(reply);
    const span_ms = numberOf(top.get("span_ms"));
    if (span_ms === 0) continue;
    const rate = (fields: Map<string, Reply>, name: string) => (1000 * numberOf(fields.get(name))) / span_ms;
    total.isMeasured = true;
    total.isSampled ||= numberOf(top.get("sampled")) === 1;
    total.commands += rate(top, "commands");
    for (const one of itemsOf(top.get("sources")).map(fieldsOf)) {
      const [host = "", name = "", user = ""] = ["host", "name", "user"].map((field) => textOf(one.get(field)));
      const gateway = textOf(one.get("gateway"));
      const id = JSON.stringify([host, name, user, gateway]);
      const source = sources.get(id) ?? { host, name, user, gateway, nodes: [], connections: 0, commands: 0, bytesIn: 0, bytesOut: 0 };
      sources.set(id, source);
      source.nodes.push(node);
      source.connections += numberOf(one.get("connections"));
      source.commands += rate(one, "commands");
      source.bytesIn += rate(one, "bytes_in");
      source.bytesOut += rate(one, "bytes_out");
    }
    for (const [place, one] of itemsOf(top.get("keys")).map(fieldsOf).entries()) {
      const key = one.get("key")?.kind === "null" ? null : binaryOf(rawOf(one.get("key")));
      const [database, length] = [numberOf(one.get("db")), numberOf(one.get("key_bytes"))];
      // Hidden keys cannot be told apart, so they are not added up.
      const id = key === null ? `${node} ${place}` : JSON.stringify([database, length, key]);
      const hot = keys.get(id) ?? { database, key, isCut: length > (key?.length ?? 0), reads: 0, writes: 0 };
      keys.set(id, hot);
      hot.reads += rate(one, "reads");
      hot.writes += rate(one, "writes");
    }
  }
  total.sources = [...sources.values()].sort((a, b) => b.commands - a.commands);
  total.keys = [...keys.values()].sort((a, b) => b.reads + b.writes - a.reads - a.writes);
  return total;
}
