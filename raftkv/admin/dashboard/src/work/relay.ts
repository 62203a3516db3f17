// Commands for other nodes. The page's own node relays them with RAFT ON, so the browser need not
// reach any other admin port.

import { type Channel, Failure } from "./channel";
import type { Argument, Reply } from "./resp";

/** The node that runs a command, and how to reach it. */
export interface Target {
  node: string;
  /** The connection that carries the commands. */
  channel: Channel;
  /** Whether that connection leads to the node itself. */
  isDirect: boolean;
  ask(...args: Argument[]): Promise<Reply>;
}

/** Whether the user may not use RAFT ON; the command may still work at the node itself. */
export function cannotRelay(error: unknown): boolean {
  return error instanceof Failure && error.reply.startsWith("NOPERM");
}

/** Run a command on a node; if it cannot be relayed, return the result of `otherwise`. */
export async function relay(
  channel: Channel,
  node: string,
  args: Argument[],
  otherwise: (error: unknown) => Promise<Reply>,
): Promise<Reply> {
  try {
    return await channel.ask("RAFT", "ON", node, ...args);
  } catch (error) {
    if (cannotRelay(error)) return otherwise(error);
    throw error;
  }
}
