// Who belongs to the cluster, and who leads it.

import { useState } from "react";

import { type Cluster, type Node, isAlive, leaderOf, membersOf } from "../cluster";
import { survival } from "../health";
import type { Credentials } from "../login";
import { Act } from "./Act";
import { Channel, Failure } from "./channel";
import type { Plan } from "./Confirm";
import { urlOf } from "./hooks";
import type { Word } from "./resp";
import type { Barred } from "./rights";

interface Props {
  cluster: Cluster;
  address: string;
  credentials: Credentials | null;
  barred: Barred;
  plan(plan: Plan): void;
}

export function Members({ cluster, address, credentials, barred, plan }: Props) {
  const leader = leaderOf(cluster);
  const members = membersOf(cluster);
  const voters = members.filter((member) => member.voter);
  const byId = new Map(cluster.nodes.map((node) => [node.id, node]));

  const tell = async (node: Node | null | undefined, ...words: Word[]) => {
    if (!node) throw new Failure("refused", "no node leads at the moment. Try again when one does");
    const there = node.id === cluster.via ? address : node.page;
    if (!there) throw new Failure("refused", `this page does not reach ${node.id}`);
    const channel = new Channel(urlOf(there), credentials, () => undefined);
    try {
      return await channel.ask(...words);
    } finally {
      channel.close();
    }
  };
  const transfer = (id: string): Plan => ({
    title: `Let ${id} lead?`,
    meaning: `${leader?.id ?? "The leader"} hands over to ${id}. Writes wait for it, a few milliseconds as a rule; none is lost.`,
    action: `Let ${id} lead`,
    done: `${id} was asked to lead.`,
    run: () => tell(leader, "RAFT", "TRANSFER", id),
  });
  const snapshot = (id: string): Plan => ({
    title: `Take a snapshot on ${id}?`,
    meaning: `${id} writes all its data to its disk in one piece, and then drops the part of its log that is no longer needed. Clients go on meanwhile.`,
    action: "Take the snapshot",
    done: `${id} has taken a snapshot.`,
    run: () => tell(byId.get(id), "RAFT", "SNAPSHOT"),
  });
  const promote = (id: string): Plan => ({
    title: `Let ${id} vote?`,
    meaning: `${id} counts from then on, in elections and for every write. It must have caught up.`,
    action: `Let ${id} vote`,
    done: `${id} votes now.`,
    run: () => tell(leader, "RAFT", "MEMBER", "PROMOTE", id),
  });
  const remove = (id: string, isVoter: boolean): Plan => {
    const left = voters.length - (isVoter ? 1 : 0);
    const spare = left - Math.floor(left / 2) - 1;
    return {
      title: `Remove ${id} from the cluster?`,
      meaning: (
        <>
          Its process ends, and its data directory must be deleted before it can come back.{" "}
          {id === leader?.id && "It leads, so it hands over first. "}
          The others keep all data. {survival(spare, left)}
        </>
      ),
      action: `Remove ${id}`,
      isGrave: true,
      done: `${id} was removed.`,
      run: () => tell(leader, "RAFT", "MEMBER", "REMOVE", id),
    };
  };
  return (
    <section className="card" aria-labelledby="members">
      <h2 id="members">Members</h2>
      <table className="members">
        <tbody>
          {members.map(({ id, client, voter }) => {
            const node = byId.get(id);
            const works = node !== undefined && isAlive(node);
            const role = id === leader?.id ? "leader" : voter ? "follower" : "learner";
            return (
              <tr key={id}>
                <th scope="row">
                  {id} <small>{client}</small>
                </th>
                <td>
                  <span className="badge" data-kind={works ? role : "down"}>
                    {works ? role : "does not answer"}
                  </span>
                </td>
                <td className="tools">
                  {voter && works && leader !== null && id !== leader.id && (
                    <Act
                      barred={barred("transfer")}
                      label={`Let it lead: ${id}`}
                      act={() => plan(transfer(id))}
                    >
                      Let it lead
                    </Act>
                  )}
                  {!voter && works && (
                    <Act
                      barred={barred("member")}
                      label={`Let it vote: ${id}`}
                      act={() => plan(promote(id))}
                    >
                      Let it vote
                    </Act>
                  )}
                  {works && (
                    <Act
                      barred={barred("snapshot")}
                      label={`Snapshot: ${id}`}
                      act={() => plan(snapshot(id))}
                    >
                      Snapshot
                    </Act>
                  )}
                  {members.length > 1 && (
                    <Act
                      barred={barred("member")}
                      label={`Remove: ${id}`}
                      act={() => plan(remove(id, voter))}
                    >
                      Remove
                    </Act>
                  )}
                </td>
              </tr>
            );
          })}
        </tbody>
      </table>
      {barred("member") && (
        <p className="legend">{barred("member")}: change who belongs to the cluster.</p>
      )}
      <Newcomer
        barred={barred("member")}
        add={(id, client, peer) =>
          plan({
            title: `Add ${id} to the cluster?`,
            meaning: `It receives all data first, and does not vote until you let it. Its process must run, with all members in its config file.`,
            action: `Add ${id}`,
            done: `${id} was added. Let it vote once it has caught up.`,
            run: () => tell(leader, "RAFT", "MEMBER", "ADD", id, client, peer),
          })
        }
      />
    </section>
  );
}

function Newcomer(props: { barred: string; add(id: string, client: string, peer: string): void }) {
  const [isOpen, setOpen] = useState(false);
  const [id, setId] = useState("");
  const [client, setClient] = useState("");
  const [peer, setPeer] = useState("");
  const fields: [string, string, string, (text: string) => void][] = [
    ["Name", "n4", id, setId],
    ["Address for clients", "host4:7001", client, setClient],
    ["Address for nodes", "host4:7101", peer, setPeer],
  ];
  if (!isOpen) {
    return (
      <div className="actions">
        <Act barred={props.barred} act={() => setOpen(true)}>
          Add a node
        </Act>
      </div>
    );
  }
  return (
    <form
      className="addition"
      onSubmit={(event) => {
        event.preventDefault();
        if (id && client && peer) props.add(id, client, peer);
      }}
    >
      {fields.map(([name, example, value, set], place) => (
        <label key={name}>
          {name}
          <input
            required
            autoFocus={place === 0}
            autoCapitalize="off"
            spellCheck={false}
            placeholder={example}
            value={value}
            onChange={(event) => set(event.target.value.trim())}
          />
        </label>
      ))}
      <button type="submit" className="main">
        Add
      </button>
      <button type="button" onClick={() => setOpen(false)}>
        Close
      </button>
    </form>
  );
}
