// The connections of one node.

import { useState } from "react";

import { count, duration, plural } from "../format";
import { ActionButton } from "./ActionButton";
import { Failure } from "./channel";
import { usePolled } from "./hooks";
import type { Offer } from "./offer";
import type { DenialReason } from "./permissions";
import { Rate } from "./Rate";
import type { Target } from "./relay";
import { numberOf, textOf } from "./text";
import { ratesOf } from "./top";

const EVERY_MS = 2000;
const SHOWN = 100;
// CLIENT LIST adds a multiple of this to the ids of other nodes' clients.
const FOREIGN_ID = 1e12;
const SEARCHED = ["addr", "name", "lib-name", "user"];

interface Props {
  target: Target;
  /** When the target's process started. */
  started_ms: number;
  barred: DenialReason;
  plan(plan: Offer): void;
}

type Client = Map<string, string>;

/** Parse the lines of CLIENT LIST: `id=3 addr=10.0.0.7:51234 ...`. */
export function clientsIn(text: string): Client[] {
  const lines = text.split("\n").filter(Boolean);
  return lines.map(
    (line) =>
      new Map(
        line.split(" ").map((field): [string, string] => {
          const place = field.indexOf("=");
          return [field.slice(0, place), field.slice(place + 1)];
        }),
      ),
  );
}

/** Return the node's own clients. Unless it is relayed, CLIENT LIST has other nodes' too. */
async function listClients(target: Target): Promise<Client[]> {
  const clients = clientsIn(textOf(await target.ask("CLIENT", "LIST")));
  // A gateway's clients may have large ids as well. With ids, a node lists only its own.
  const isDoubtful = (client: Client) => target.isDirect && Number(client.get("id")) >= FOREIGN_ID;
  const ids = clients.filter(isDoubtful).map((client) => client.get("id") ?? "");
  const own = ids.length > 0 ? textOf(await target.channel.ask("CLIENT", "LIST", "ID", ...ids)) : "";
  return [...clients.filter((client) => !isDoubtful(client)), ...clientsIn(own)];
}

function isBlocked(client: Client): boolean {
  return client.get("flags")?.includes("b") ?? false;
}

function commandOf(client: Client): string {
  return `${client.get("cmd")?.replace("|", " ").toUpperCase()}${isBlocked(client) ? " (blocked)" : ""}`;
}

/** Whether each word of the search occurs in the client's address, names, user or command. */
function matches(client: Client, search: string): boolean {
  const text = [...SEARCHED.map((field) => client.get(field)), commandOf(client)].join(" ").toLowerCase();
  return search.toLowerCase().split(" ").every((word) => text.includes(word));
}

/** Return the filters of CLIENT KILL for this connection alone. Ids repeat after a restart. */
function filtersOf(client: Client): string[] {
  const [id = "", address = "", age = "0"] = ["id", "addr", "age"].map((field) => client.get(field));
  // MAXAGE spares younger connections, and must be positive.
  return ["ID", id, "ADDR", address, ...(age === "0" ? [] : ["MAXAGE", age])];
}

/** Return the commands per second by client id; null while unknown, or if the node will not tell. */
function useRates(target: Target): Map<string, number> | null {
  const { answer, problem } = usePolled(target.channel, "rates", EVERY_MS, async () =>
    ratesOf(await target.ask("RAFT", "TOP", SHOWN)),
  );
  return problem ? null : answer;
}

export function Clients({ target, started_ms, barred, plan }: Props) {
  const { node, channel } = target;
  const [search, setSearch] = useState("");
  const { answer, problem, again } = usePolled(channel, "clients", EVERY_MS, async () => {
    const all = await listClients(target);
    const own = target.isDirect ? textOf(await channel.ask("CLIENT", "ID")) : "";
    return { all, own };
  });
  const rates = useRates(target);
  const rateOf = (client: Client) => rates?.get(client.get("id") ?? "") ?? 0;
  const all = answer?.all ?? [];
  const blocked = all.filter(isBlocked).length;
  const clients = all
    .filter((client) => matches(client, search))
    .sort((a, b) => rateOf(b) - rateOf(a) || Number(isBlocked(b)) - Number(isBlocked(a)));
  const most = Math.max(0, ...(rates?.values() ?? []));
  const kill = (client: Client): Offer => ({
    title: `Disconnect ${client.get("addr")}${client.get("name") && ` (${client.get("name")})`}?`,
    meaning: `${node} closes this connection at once. Requests without a reply may or may not be executed. Most clients reconnect automatically.`,
    action: "Disconnect",
    done: `${client.get("addr")} was disconnected from ${node}.`,
    objection: (now) =>
      now.nodes.some((one) => one.id === node && one.known && one.started_ms !== started_ms)
        ? `${node} has restarted, which closed this connection`
        : "",
    run: async () => {
      const closed = numberOf(await target.ask("CLIENT", "KILL", ...filtersOf(client)));
      again();
      if (closed === 0) throw new Failure("refused", `${client.get("addr")} is no longer connected to ${node}`);
    },
  });
  return (
    <section className="card" aria-labelledby="clients">
      <header className="heading">
        <h2 id="clients">
          Clients of {node}{" "}
          <small>
            {answer && plural(all.length, "connection")}
            {blocked > 0 && `, ${count(blocked)} blocked`}
          </small>
        </h2>
        <input
          type="search"
          aria-label="Search for clients"
          placeholder="Search"
          autoCapitalize="off"
          spellCheck={false}
          value={search}
          onChange={(event) => setSearch(event.target.value)}
        />
      </header>
      <p role="alert" className="refusal">
        {problem}
      </p>
      {clients.length > 0 && (
        <div className="scroll items" tabIndex={0} role="region" aria-label="Connections">
          <table>
            <thead>
              <tr>
                {["Address", "Commands/s", "Name", "User", "Connected", "Idle", "Last command"].map((name) => (
                  <th key={name} scope="col">
                    {name}
                  </th>
                ))}
                <th scope="col">
                  <span className="hidden">Actions</span>
                </th>
              </tr>
            </thead>
            <tbody>
              {clients.slice(0, SHOWN).map((client) => (
                <tr key={`${client.get("id")} ${client.get("addr")}`}>
                  <th scope="row">{client.get("addr")}</th>
                  <td>{rates === null ? "–" : <Rate value={rateOf(client)} most={most} />}</td>
                  <td>{client.get("name") || client.get("lib-name") || "–"}</td>
                  <td>{client.get("user")}</td>
                  <td>{duration(1000 * Number(client.get("age")))}</td>
                  <td>{duration(1000 * Number(client.get("idle")))}</td>
                  <td>{commandOf(client)}</td>
                  <td className="tools">
                    {client.get("id") === answer?.own ? (
                      <small>this page</small>
                    ) : (
                      <ActionButton
                        barred={barred("kill")}
                        label={`Disconnect: ${client.get("addr")}`}
                        act={() => plan(kill(client))}
                      >
                        Disconnect
                      </ActionButton>
                    )}
                  </td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      <p className="legend" role="status">
        {clients.length === 0 && all.length > 0 && "No client matches."}
        {clients.length > SHOWN &&
          `Showing the ${rates === null ? "first" : "busiest"} ${SHOWN} of ${count(clients.length)}. Search for the others.`}
      </p>
    </section>
  );
}
