// What the user of this page may do, as far as the node tells before it is tried.

import type { Channel } from "./channel";
import { useAsked } from "./hooks";
import { textOf } from "./text";

export type Right = "transfer" | "member" | "snapshot" | "kill";

const REQUESTS: Record<Right, string[]> = {
  transfer: ["RAFT", "TRANSFER"],
  member: ["RAFT", "MEMBER", "REMOVE", "n1"],
  snapshot: ["RAFT", "SNAPSHOT"],
  kill: ["CLIENT", "KILL", "ID", "1"],
};

/** Return why the user may not do something; empty where he may, or where nobody can say. */
export type Barred = (right: Right) => string;

export function useRights(channel: Channel): Barred {
  const { answer } = useAsked(channel, "rights", async (node) => {
    const user = textOf(await node.ask("ACL", "WHOAMI"));
    const barred = new Map<string, string>();
    for (const [right, words] of Object.entries(REQUESTS)) {
      // Whoever may not ask finds out by trying.
      const reply = await node.request(["ACL", "DRYRUN", user, ...words]);
      if (reply.kind === "error") break;
      if (textOf(reply) !== "OK") barred.set(right, `${user} may not do this`);
    }
    return barred;
  });
  return (right) => answer?.get(right) ?? "";
}
