// The Data view: the key tree, the selected key and a console.

import { dataReporterOf, leaderNameOf } from "../cluster";
import type { Context } from "../context";
import { go, useRoute } from "../route";
import type { Channel } from "./channel";
import { Console } from "./Console";
import { DatabaseSelect } from "./DatabaseSelect";
import { usePolled } from "./hooks";
import { KeyCard } from "./KeyCard";
import { KeyTree } from "./KeyTree";
import { fromAddress, textOf, toAddress } from "./text";

const SIZES_MS = 1000;

async function readSizes(channel: Channel): Promise<Map<number, number>> {
  const used = textOf(await channel.ask("INFO", "keyspace")).matchAll(/^db(\d+):keys=(\d+)/gm);
  return new Map([...used].map(([, number, keys]) => [Number(number), Number(keys)]));
}

export function DataView({ context, channel }: { context: Context; channel: Channel }) {
  const { cluster } = context.live;
  const { database } = channel;
  const { item } = useRoute();
  const chosen = item === undefined ? null : fromAddress(item);
  const sizes = usePolled(channel, "sizes", SIZES_MS, readSizes);
  const known = sizes.problem ? null : sizes.answer;
  return (
    <div className="data" data-chosen={chosen !== null}>
      <section className="card keys" aria-labelledby="keys">
        <header>
          <h2 id="keys">Keys</h2>
          <DatabaseSelect context={context} sizes={known} />
        </header>
        <KeyTree
          key={database}
          channel={channel}
          total={known ? (known.get(database) ?? 0) : (dataReporterOf(cluster)?.keys ?? 0)}
          chosen={chosen}
          choose={(key) => go({ view: "data", item: toAddress(key), database })}
        />
      </section>
      <div className="side">
        {chosen === null ? (
          <p className="card nothing">Select a key to see its value.</p>
        ) : (
          <KeyCard
            key={`${database} ${chosen}`}
            channel={channel}
            name={chosen}
            isLed={leaderNameOf(cluster) !== ""}
            leave={() => go({ view: "data", database })}
          />
        )}
        <Console context={context} helper={channel} />
      </div>
    </div>
  );
}
