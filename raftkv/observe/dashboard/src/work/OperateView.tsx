// The Operate view: members, and each node's clients, slow log and ACL log.

import { useState } from "react";

import { type Cluster, isAlive } from "../cluster";
import type { Credentials } from "../login";
import type { Channel } from "./channel";
import { Clients } from "./Clients";
import { Confirm, type Plan } from "./Confirm";
import { useChannel } from "./hooks";
import { Members } from "./Members";
import { AclLog, SlowLog } from "./NodeLogs";
import { usePermissions } from "./permissions";

interface Props {
  cluster: Cluster;
  channel: Channel;
  address: string;
  credentials: Credentials | null;
}

export function OperateView({ cluster, channel, address, credentials }: Props) {
  const [plan, setPlan] = useState<Plan | null>(null);
  const [done, setDone] = useState("");
  const [chosen, choose] = useState("");
  const barred = usePermissions(channel);
  const reachable = cluster.nodes.filter(
    (node) => isAlive(node) && (node.page || node.id === cluster.via),
  );
  const node =
    reachable.find((one) => one.id === chosen) ?? reachable.find((one) => one.id === cluster.via);
  const isHere = node === undefined || node.id === cluster.via;
  const other = useChannel(isHere ? "" : node.page, credentials);
  const shown = isHere ? channel : other;
  const offer = (next: Plan) => {
    setDone("");
    setPlan(next);
  };
  return (
    <>
      <p role="status" className={done ? "notice" : "hidden"}>
        {done}
      </p>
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
      {shown && node && (
        <div key={node.id} className="records">
          <Clients channel={shown} node={node.id} barred={barred} plan={offer} />
          <SlowLog channel={shown} node={node.id} />
          <AclLog channel={shown} node={node.id} />
        </div>
      )}
      {plan && (
        <Confirm
          plan={plan}
          close={(result) => {
            setPlan(null);
            setDone(result);
          }}
        />
      )}
    </>
  );
}
