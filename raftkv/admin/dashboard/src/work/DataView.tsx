// The Data view: the key tree, the selected key and a console.

import type { Cluster } from "../cluster";
import { dataReporterOf, leaderNameOf } from "../cluster";
import type { Credentials } from "../login";
import { useRouteItem } from "../route";
import type { Channel } from "./channel";
import { Console } from "./Console";
import { KeyCard } from "./KeyCard";
import { KeyTree } from "./KeyTree";
import { fromAddress, toAddress } from "./text";

interface Props {
  cluster: Cluster;
  channel: Channel;
  address: string;
  credentials: Credentials | null;
  database: number;
  enter(database: number): void;
}

export function DataView(props: Props) {
  const { cluster, channel, address, credentials, database, enter } = props;
  const place = useRouteItem();
  const chosen = place === null ? null : fromAddress(place);
  const reporter = dataReporterOf(cluster);
  return (
    <div className="data" data-chosen={chosen !== null}>
      <KeyTree
        channel={channel}
        total={reporter?.keys ?? 0}
        database={database}
        enter={(next) => {
          window.location.hash = "data";
          enter(next);
        }}
        chosen={chosen}
        choose={(key) => {
          window.location.hash = `data/${toAddress(key)}`;
        }}
      />
      <div className="side">
        {chosen === null ? (
          <p className="card nothing">Select a key to see its value.</p>
        ) : (
          <KeyCard
            key={chosen}
            channel={channel}
            name={chosen}
            isLed={leaderNameOf(cluster) !== ""}
            leave={() => {
              window.location.hash = "data";
            }}
          />
        )}
        <Console address={address} credentials={credentials} database={database} />
      </div>
    </div>
  );
}
