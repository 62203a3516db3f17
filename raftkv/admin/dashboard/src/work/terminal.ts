// The console's log, history and transaction. They outlast its connections, so a command that was
// meant for a transaction is never sent outside it. Owns no socket.

import type { Channel } from "./channel";
import type { Line } from "./commandLine";
import { describeFailure } from "./Confirm";
import type { Reply } from "./resp";
import { HIDDEN } from "./secrets";

const LINES_MAX = 200;
// Commands whose effect ends with the connection, apart from those of a transaction.
const LASTING = /^([PS]?SUBSCRIBE|KV WATCH|READONLY|RAFT (READS|ROUTING)|CLIENT (TRACKING|SETNAME|NO-))/;
const OK: Reply = { kind: "status", text: "OK" };

export interface Entry {
  number: number;
  prompt: string;
  line: string;
  /** Neither is set until the command has ended. */
  reply?: Reply;
  problem?: string;
}

type Outcome = Pick<Entry, "reply" | "problem">;
type Transaction = "" | "WATCH" | "MULTI" | "lost";

/** Where a line was typed. */
export interface Place {
  channel: Pick<Channel, "database" | "request">;
  /** Take the whole page to another database; false if the user may not use it. */
  select(database: number): boolean;
}

export class Terminal {
  entries: Entry[] = [];
  readonly history: string[] = [];
  changed: () => void = () => undefined;
  private transaction: Transaction = "";
  private hasSettings = false;
  /** A line is sent only if nothing has failed since it was typed. */
  private failures = 0;
  private last = Promise.resolve();
  private count = 0;

  promptIn(database: number): string {
    const { transaction } = this;
    return `db ${database}${transaction && ` (${transaction === "lost" ? "transaction lost" : transaction})`}>`;
  }

  remember({ text, secrets }: Line): void {
    if (secrets.length === 0 && this.history.at(-1) !== text) this.history.push(text);
  }

  /** Run a line once those before it have their replies. */
  enter(line: Line, place: Place): Promise<void> {
    const number = this.add({}, this.promptIn(place.channel.database), line.text);
    const { failures } = this;
    this.last = this.last.then(async () => {
      const outcome: Outcome =
        failures === this.failures
          ? await this.run(line, place)
          : { problem: "Not sent: an earlier command failed, or its connection ended." };
      if (outcome.problem || outcome.reply?.kind === "error") this.failures += 1;
      this.entries = this.entries.map((one) => (one.number === number ? { ...one, ...outcome } : one));
      this.changed();
    });
    return this.last;
  }

  /** Append an entry, and return its number. */
  add(outcome: Outcome, prompt = "", line = ""): number {
    this.count += 1;
    this.entries = [...this.entries, { number: this.count, prompt, line, ...outcome }].slice(-LINES_MAX);
    this.changed();
    return this.count;
  }

  /** The connection has ended. */
  lose(): void {
    this.failures += 1;
    if (this.hasSettings) {
      this.add({ problem: "The console's connection was closed, so its subscriptions and settings have ended." });
    }
    this.hasSettings = false;
    if (this.transaction === "" || this.transaction === "lost") return;
    this.transaction = "lost";
    this.add({ problem: "The transaction was lost with the console's connection. Send DISCARD to continue." });
  }

  private async run(line: Line, { channel, select }: Place): Promise<Outcome> {
    const { words, args, secrets } = line;
    const name = words[0]?.toUpperCase() ?? "";
    const before = this.transaction;
    if (line.problem) return { problem: `Not sent: ${line.problem}.` };
    if (before === "lost") {
      if (!/^(DISCARD|EXEC|UNWATCH)$/.test(name)) {
        return { problem: "Not sent: the transaction was lost. Send DISCARD to continue." };
      }
      this.transaction = "";
      return { problem: "The lost transaction is discarded. Nothing was executed." };
    }
    if (name === "SELECT") {
      if (before) return { problem: "Not sent: a transaction stays in its database. End it first." };
      const number = words.slice(1).join(" ");
      if (/^\d+$/.test(number) && select(Number(number))) return { reply: OK };
      return { problem: "Not sent: SELECT takes the number of a database that you may use." };
    }
    // Set before the reply, which may never come.
    this.transaction = after(before, name);
    try {
      const reply = await channel.request(args);
      if (reply.kind !== "error") {
        this.hasSettings ||= LASTING.test(words.slice(0, 2).join(" ").toUpperCase());
        return { reply };
      }
      // EXEC ends a transaction even if it fails.
      if (name !== "EXEC") this.transaction = before;
      // An error may quote an argument.
      const text = secrets.reduce((rest, word) => rest.replaceAll(`'${word}'`, HIDDEN), reply.text);
      return { reply: { kind: "error", text } };
    } catch (error) {
      this.lose();
      return { problem: describeFailure(error) };
    }
  }
}

/** Return the state of the transaction after a command has succeeded. */
function after(before: Transaction, name: string): Transaction {
  if (before === "MULTI") return name === "EXEC" || name === "DISCARD" ? "" : before;
  if (name === "MULTI" || name === "WATCH") return name;
  return name === "UNWATCH" ? "" : before;
}
