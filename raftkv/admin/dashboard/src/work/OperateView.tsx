// The Operate view: members, and each node's clients, slow log and ACL log.

import { useState } from "react";

import { type Cluster, type Node, isAlive } from "../cluster";
import type { Credentials } from "../login";
import { type Channel, Failure } from "./channel";
import { Clients } from "./Clients";
import { Confirm, Done } from "./Confirm";
import { useChannel } from "./hooks";
import { Members } from "./Members";
import { AclLog, SlowLog } from "./NodeLogs";
import { type Offer, planOf } from "./offer";
import { type DenialReason, usePermissions } from "./permissions";
import { type Target, relay } from "./relay";

interface Props {
  cluster: Cluster;
  channel: Channel;
  address: string;
  credentials: Credentials | null;
}

export function OperateView({ cluster, channel, address, credentials }: Props) {
  const [plan, setPlan] = useState<Offer | null>(null);
  const [done, setDone] = useState("");
  const [chosen, choose] = useState("");
  const barred = usePermissions(channel);
  const reachable = cluster.nodes.filter(isAlive);
  const node =
    reachable.find((one) => one.id === chosen) ?? reachable.find((one) => one.id === cluster.via);
  const offer = (next: Offer) => {
    setDone("");
    setPlan(next);
  };
  return (
    <>
      <Done text={done} clear={setDone} />
      <Members
        cluster={cluster}
        address={address}
        credentials={credentials}
        barred={barred}
        plan={offer}
      />
      <div className="choices node-choice" role="group" aria-label="Node">
        {reachable.map((one) => (
          <button
            key={one.id}
            type="button"
            aria-pressed={one.id === node?.id}
            onClick={() => choose(one.id)}
          >
            {one.id}
          </button>
        ))}
        <span className="legend">Clients, slow log and ACL log are per node.</span>
      </div>
      {node && (
        <Records
          key={`${cluster.via} ${node.id} ${node.started_ms}`}
          node={node}
          isHere={node.id === cluster.via}
          channel={channel}
          credentials={credentials}
          barred={barred}
          plan={offer}
        />
      )}
      {plan && (
        <Confirm
          plan={planOf(plan, cluster)}
          close={(result) => {
            setPlan(null);
            setDone(result);
          }}
        />
      )}
    </>
  );
}

interface RecordsProps {
  node: Node;
  /** Whether `channel` leads to that node. */
  isHere: boolean;
  channel: Channel;
  credentials: Credentials | null;
  barred: DenialReason;
  plan(plan: Offer): void;
}

/** What one node knows of its clients. It is asked directly once relaying has failed. */
function Records({ node, isHere, channel, credentials, barred, plan }: RecordsProps) {
  const [isUnrelayed, setUnrelayed] = useState(false);
  const other = useChannel(isUnrelayed && !isHere ? node.page : "", credentials);
  const direct = isHere ? channel : other;
  const target: Target = {
    node: node.id,
    channel: direct ?? channel,
    isDirect: direct !== null,
    ask: (...args) => {
      if (isUnrelayed && direct !== null) return direct.ask(...args);
      return relay(channel, node.id, args, (error) => {
        if (!isHere && !node.page) return Promise.reject(error);
        setUnrelayed(true);
        return direct?.ask(...args) ?? Promise.reject(new Failure("refused", `Connecting to ${node.id} …`, true));
      });
    },
  };
  return (
    <div className="records">
      <Clients target={target} started_ms={node.started_ms} barred={barred} plan={plan} />
      <SlowLog target={target} />
      <AclLog target={target} />
    </div>
  );
}
