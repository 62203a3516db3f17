// The member list, with membership, leadership and snapshot actions.

import { useState } from "react";

import { type Cluster, type Node, isAlive, leaderOf, memberRoleOf, membersOf } from "../cluster";
import { plural } from "../format";
import type { Credentials } from "../login";
import { ActionButton } from "./ActionButton";
import { Channel, Failure } from "./channel";
import { urlOf } from "./hooks";
import type { Offer } from "./offer";
import { relay } from "./relay";
import type { Argument, Reply } from "./resp";
import type { DenialReason } from "./permissions";
import { textOf } from "./text";

interface Props {
  cluster: Cluster;
  address: string;
  credentials: Credentials | null;
  barred: DenialReason;
  plan(plan: Offer): void;
}

const JOINS_AS: Record<string, string> = {
  learner: "It joins as a learner, and does not vote until you promote it.",
  observer: "It joins as an observer, which holds the data and never votes.",
  witness: "It joins as a witness, which holds no data and votes once it has caught up.",
};

const CHANGED = "the cluster has changed since this dialog opened. Cancel, and look again";

/** Return what the dialogs rest on: the leader, the members, and which of them respond. */
function basisOf(cluster: Cluster): string {
  const members = membersOf(cluster).map(({ id, client, role }) => [id, client, role, responds(cluster, id)]);
  return JSON.stringify([leaderOf(cluster)?.id, members]);
}

function responds(cluster: Cluster, id: string): boolean {
  return cluster.nodes.some((node) => node.id === id && isAlive(node));
}

/** Describe the majority that remains without a member. */
function majorityWithout(cluster: Cluster, id: string): string {
  const voters = membersOf(cluster).filter((member) => member.voter && member.id !== id);
  const needed = Math.floor(voters.length / 2) + 1;
  const up = voters.filter((member) => responds(cluster, member.id)).length;
  const need = `Writes will need ${needed} of ${plural(voters.length, "voter")}`;
  if (up < needed) return `${need}, but only ${up} of them ${up === 1 ? "responds" : "respond"}.`;
  return up === needed ? `${need}. One more failure would stop all writes.` : `${need}.`;
}

export function Members({ cluster, address, credentials, barred, plan }: Props) {
  const leader = leaderOf(cluster);
  const members = membersOf(cluster);
  const byId = new Map(cluster.nodes.map((node) => [node.id, node]));

  // Each action has its own connection, so that a slow one does not hold up the view.
  const connected = async (to: string, use: (channel: Channel) => Promise<Reply>) => {
    const channel = new Channel(urlOf(to), credentials, () => undefined);
    try {
      return await use(channel);
    } finally {
      channel.close();
    }
  };
  const sendTo = async (node: Node | null | undefined, ...args: Argument[]) => {
    if (!node) throw new Failure("refused", "there is no leader. Try again after the election");
    const direct = (to: string) => connected(to, (channel) => channel.ask(...args));
    if (node.id === cluster.via) return direct(address);
    return connected(address, (channel) =>
      relay(channel, node.id, args, (error) => (node.page ? direct(node.page) : Promise.reject(error))),
    );
  };
  const objection = (now: Cluster) => (basisOf(now) === basisOf(cluster) ? "" : CHANGED);
  const transfer = (id: string): Offer => ({
    title: `Transfer leadership to ${id}?`,
    meaning: `${leader?.id ?? "The leader"} transfers leadership to ${id}. Writes pause, usually for a few milliseconds; none is lost.`,
    action: "Transfer",
    done: `${id} is now the leader.`,
    objection,
    run: async () => {
      const elected = textOf(await sendTo(leader, "RAFT", "TRANSFER", id));
      if (elected !== id) throw new Failure("refused", `${elected} became the leader instead`);
    },
  });
  const snapshot = (id: string): Offer => ({
    title: `Take a snapshot on ${id}?`,
    meaning: `${id} writes a snapshot to disk, then compacts its log. It keeps serving clients meanwhile.`,
    action: "Take the snapshot",
    done: `${id} has taken a snapshot.`,
    run: () => sendTo(byId.get(id), "RAFT", "SNAPSHOT"),
  });
  const promote = (id: string): Offer => ({
    title: `Promote ${id} to voter?`,
    meaning: `${id} will count toward the quorum for elections and writes. It must have caught up.`,
    action: `Promote ${id}`,
    done: `${id} is now a voter.`,
    objection,
    run: () => sendTo(leader, "RAFT", "MEMBER", "PROMOTE", id),
  });
  const remove = (id: string): Offer => ({
    title: `Remove ${id} from the cluster?`,
    meaning: (
      <>
        Its process exits, and its data directory must be deleted before it can rejoin.{" "}
        {id === leader?.id && "It is the leader, so it transfers leadership first. "}
        The others keep all data. {majorityWithout(cluster, id)}
      </>
    ),
    action: `Remove ${id}`,
    isDestructive: true,
    done: `${id} was removed.`,
    objection,
    run: () => sendTo(leader, "RAFT", "MEMBER", "REMOVE", id),
  });
  return (
    <section className="card" aria-labelledby="members">
      <h2 id="members">Members</h2>
      <table className="members">
        <tbody>
          {members.map(({ id, client }) => {
            const works = responds(cluster, id);
            const kind = memberRoleOf(cluster, id);
            const role = kind !== "voter" ? kind : id === leader?.id ? "leader" : "follower";
            return (
              <tr key={id}>
                <th scope="row">
                  {id} <small>{client}</small>
                </th>
                <td>
                  <span className="badge" data-kind={works ? role : "down"}>
                    {works ? role : "not responding"}
                  </span>
                </td>
                <td className="tools">
                  {kind === "voter" && works && leader !== null && id !== leader.id && (
                    <ActionButton
                      barred={barred("transfer")}
                      label={`Make leader: ${id}`}
                      act={() => plan(transfer(id))}
                    >
                      Make leader
                    </ActionButton>
                  )}
                  {kind === "learner" && works && (
                    <ActionButton
                      barred={barred("member")}
                      label={`Promote: ${id}`}
                      act={() => plan(promote(id))}
                    >
                      Promote
                    </ActionButton>
                  )}
                  {works && (
                    <ActionButton
                      barred={barred("snapshot")}
                      label={`Snapshot: ${id}`}
                      act={() => plan(snapshot(id))}
                    >
                      Snapshot
                    </ActionButton>
                  )}
                  {members.length > 1 && (
                    <ActionButton
                      barred={barred("member")}
                      label={`Remove: ${id}`}
                      act={() => plan(remove(id))}
                    >
                      Remove
                    </ActionButton>
                  )}
                </td>
              </tr>
            );
          })}
        </tbody>
      </table>
      {barred("member") && (
        <p className="legend">{barred("member")}: change the cluster's membership.</p>
      )}
      <AddMemberForm
        barred={barred("member")}
        add={(id, client, peer, role) =>
          plan({
            title: `Add ${id} to the cluster?`,
            meaning: `${JOINS_AS[role]} The command "raftkv member config ${id}" then prints its config file.`,
            action: `Add ${id}`,
            done: `${id} was added.${role === "learner" ? " Promote it once it has caught up." : ""}`,
            objection,
            run: () =>
              sendTo(leader, "RAFT", "MEMBER", "ADD", id, client, peer, ...(role === "learner" ? [] : [role])),
          })
        }
      />
    </section>
  );
}

function AddMemberForm(props: {
  barred: string;
  add(id: string, client: string, peer: string, role: string): void;
}) {
  const [isOpen, setOpen] = useState(false);
  const [id, setId] = useState("");
  const [client, setClient] = useState("");
  const [peer, setPeer] = useState("");
  const [role, setRole] = useState("learner");
  const fields: [string, string, string, (text: string) => void][] = [
    ["Node id", "n4", id, setId],
    ["Client address", "host4:7001", client, setClient],
    ["Peer address", "host4:7101", peer, setPeer],
  ];
  if (!isOpen) {
    return (
      <div className="actions">
        <ActionButton barred={props.barred} act={() => setOpen(true)}>
          Add a node
        </ActionButton>
      </div>
    );
  }
  return (
    <form
      className="addition"
      onSubmit={(event) => {
        event.preventDefault();
        if (id && client && peer) props.add(id, client, peer, role);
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
      <label>
        Role
        <select value={role} onChange={(event) => setRole(event.target.value)}>
          {Object.keys(JOINS_AS).map((name) => (
            <option key={name}>{name}</option>
          ))}
        </select>
      </label>
      <button type="submit" className="main">
        Add
      </button>
      <button type="button" onClick={() => setOpen(false)}>
        Close
      </button>
    </form>
  );
}
