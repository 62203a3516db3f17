// When a key expires: by its TTL or with its lease, whichever ends first.

import { useEffect, useState } from "react";

import { duration } from "../format";
import type { Channel } from "./channel";
import { usePolled } from "./hooks";
import { type Binary, bytesOf, fieldsOf, numberOf } from "./text";

// Attaching a key and renewing its lease do not change its revision, so a watch would miss them.
const EVERY_MS = 1000;

interface Props {
  channel: Channel;
  name: Binary;
  /** End of the key's TTL by the browser's clock; null without one. */
  endsAt_ms: number | null;
}

export function Expiry({ channel, name, endsAt_ms }: Props) {
  const { answer, problem } = usePolled(channel, `lease ${name}`, EVERY_MS, async (node) => {
    const reply = await node.ask("KV", "LEASED", bytesOf(name));
    if (reply.kind === "null") return { lease: null };
    const fields = fieldsOf(reply);
    return { lease: { ttl_ms: numberOf(fields.get("ttl_ms")), endsAt_ms: Date.now() + numberOf(fields.get("remaining_ms")) } };
  });
  // The user may not be allowed to ask, and a lease does not run out while there is no leader.
  const lease = problem ? undefined : answer?.lease;
  if (lease && (endsAt_ms === null || lease.endsAt_ms < endsAt_ms)) {
    return (
      <>
        <Countdown to_ms={lease.endsAt_ms} /> <small>unless its lease of {length(lease.ttl_ms)} is renewed</small>
      </>
    );
  }
  if (endsAt_ms !== null) {
    return (
      <>
        <Countdown to_ms={endsAt_ms} /> {lease && <small>by its TTL; it also has a lease</small>}
      </>
    );
  }
  if (lease === null) return <>never</>;
  return <span title={problem || undefined}>no TTL {problem && <small>its lease, if any, is unknown</small>}</span>;
}

function length(ms: number): string {
  return ms < 1000 ? `${ms} ms` : duration(ms);
}

export function Countdown({ to_ms }: { to_ms: number }) {
  const [, setNow] = useState(0);
  useEffect(() => {
    const timer = window.setInterval(() => setNow(Date.now()), 500);
    return () => window.clearInterval(timer);
  }, []);
  return <>in {duration(to_ms - Date.now())}</>;
}
