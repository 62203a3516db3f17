// The user's permissions, checked in advance with ACL DRYRUN.

import type { Channel } from "./channel";
import { useQuery } from "./hooks";
import { textOf } from "./text";

export type Permission = "transfer" | "member" | "snapshot" | "kill";

const REQUESTS: Record<Permission, string[]> = {
  transfer: ["RAFT", "TRANSFER"],
  member: ["RAFT", "MEMBER", "REMOVE", "n1"],
  snapshot: ["RAFT", "SNAPSHOT"],
  kill: ["CLIENT", "KILL", "ID", "1"],
};

/** Return why an action is denied; empty if it is allowed or that is unknown. */
export type DenialReason = (right: Permission) => string;

export function usePermissions(channel: Channel): DenialReason {
  const { answer } = useQuery(channel, "rights", async (node) => {
    const user = textOf(await node.ask("ACL", "WHOAMI"));
    const barred = new Map<string, string>();
    for (const [right, args] of Object.entries(REQUESTS)) {
      // Without permission for ACL DRYRUN, leave the actions enabled.
      const reply = await node.request(["ACL", "DRYRUN", user, ...args]);
      if (reply.kind === "error") break;
      if (textOf(reply) !== "OK") barred.set(right, `${user} may not do this`);
    }
    return barred;
  });
  return (right) => answer?.get(right) ?? "";
}
