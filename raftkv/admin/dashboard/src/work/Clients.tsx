// The connections of one node.

import { duration, plural } from "../format";
import { ActionButton } from "./ActionButton";
import type { Plan } from "./Confirm";
import { usePolled } from "./hooks";
import type { DenialReason } from "./permissions";
import { Rate } from "./Rate";
import type { Target } from "./relay";
import { textOf } from "./text";
import { ratesOf } from "./top";

const EVERY_MS = 2000;
const SHOWN = 100;

interface Props {
  target: Target;
  barred: DenialReason;
  plan(plan: Plan): void;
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

/** Return the commands per second by client id; null while unknown, or if the node will not tell. */
function useRates(target: Target): Map<string, number> | null {
  const { answer, problem } = usePolled(target.channel, "rates", EVERY_MS, async () =>
    ratesOf(await target.ask("RAFT", "TOP", SHOWN)),
  );
  return problem ? null : answer;
}

export function Clients({ target, barred, plan }: Props) {
  const { node, channel } = target;
  const { answer, problem, again } = usePolled(channel, "clients", EVERY_MS, async () => {
    const list = await target.ask("CLIENT", "LIST");
    const own = target.isDirect ? textOf(await channel.ask("CLIENT", "ID")) : "";
    return { clients: clientsIn(textOf(list)), own };
  });
  const rates = useRates(target);
  const rateOf = (client: Client) => rates?.get(client.get("id") ?? "") ?? 0;
  const clients = [...(answer?.clients ?? [])].sort((a, b) => rateOf(b) - rateOf(a));
  const most = Math.max(0, ...(rates?.values() ?? []));
  const kill = (client: Client): Plan => ({
    title: `Disconnect ${client.get("addr")}?`,
    meaning: `${node} closes this connection at once. Requests without a reply may or may not be executed. Most clients reconnect automatically.`,
    action: "Disconnect",
    done: `${client.get("addr")} was disconnected from ${node}.`,
    run: async () => {
      await target.ask("CLIENT", "KILL", "ID", client.get("id") ?? "");
      again();
    },
  });
  return (
    <section className="card" aria-labelledby="clients">
      <h2 id="clients">
        Clients of {node} <small>{answer && plural(clients.length, "connection")}</small>
      </h2>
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
                <tr key={client.get("id")}>
                  <th scope="row">{client.get("addr")}</th>
                  <td>{rates === null ? "–" : <Rate value={rateOf(client)} most={most} />}</td>
                  <td>{client.get("name") || client.get("lib-name") || "–"}</td>
                  <td>{client.get("user")}</td>
                  <td>{duration(1000 * Number(client.get("age")))}</td>
                  <td>{duration(1000 * Number(client.get("idle")))}</td>
                  <td>{client.get("cmd")?.replace("|", " ").toUpperCase()}</td>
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
      {clients.length > SHOWN && <p className="legend">Showing the {rates === null ? "first" : "busiest"} {SHOWN}.</p>}
    </section>
  );
}
