// The types of the keys that the tree shows. SCAN does not return them, so each is asked for.

import { useEffect, useRef, useState } from "react";

import type { Channel } from "./channel";
import { type Binary, bytesOf, textOf } from "./text";

const BATCH = 200;

/** Return the known types. They are read once per key, and again when `scan` changes. */
export function useTypes(channel: Channel, keys: Binary[], scan: object): ReadonlyMap<Binary, string> {
  const [types, setTypes] = useState<ReadonlyMap<Binary, string>>(new Map());
  const asked = useRef({ scan, keys: new Set<Binary>(), isDenied: false });
  useEffect(() => {
    if (asked.current.scan !== scan) asked.current = { scan, keys: new Set(), isDenied: false };
    const current = asked.current;
    const wanted = keys.filter((key) => !current.keys.has(key));
    for (const key of wanted) current.keys.add(key);
    const read = async () => {
      while (wanted.length > 0 && !current.isDenied && asked.current === current) {
        const batch = wanted.splice(0, BATCH);
        const replies = await Promise.all(batch.map((key) => channel.request(["TYPE", bytesOf(key)])));
        // Do not fill the ACL log if the user may not ask.
        current.isDenied = replies.every((reply) => reply.kind === "error" && reply.text.startsWith("NOPERM"));
        const found = batch.flatMap((key, place): [Binary, string][] =>
          replies[place]?.kind === "error" ? [] : [[key, textOf(replies[place])]],
        );
        setTypes((before) => new Map([...[...before].filter(([key]) => current.keys.has(key)), ...found]));
      }
    };
    // A lost connection starts a new scan, which asks again.
    read().catch(() => undefined);
  });
  return types;
}
