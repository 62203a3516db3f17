// Console input: argument parsing, completion and warnings for dangerous commands. Pure.

import type { Reply } from "./resp";
import { HIDDEN, commandStarts, publicLength } from "./secrets";
import { fieldsOf, itemsOf, show, textOf, utf8 } from "./text";

const ESCAPES: Record<string, string> = { n: "\n", r: "\r", t: "\t", b: "\b", a: "\x07" };

/** Split a line into arguments as redis-cli does, or return an error message. */
export function parseLine(line: string): Uint8Array[] | string {
  const args: Uint8Array[] = [];
  let place = 0;
  while (place < line.length) {
    if (/\s/.test(line.charAt(place))) {
      place += 1;
      continue;
    }
    const bytes: number[] = [];
    let quote = "";
    for (; ; place += 1) {
      const sign = line.charAt(place);
      if (sign === "") {
        if (quote) return `a closing ${quote} is missing`;
        break;
      }
      if (quote === "" && /\s/.test(sign)) break;
      if (quote === "" && (sign === '"' || sign === "'") && bytes.length === 0) {
        quote = sign;
      } else if (sign === quote) {
        place += 1;
        if (!/^\s?$/.test(line.charAt(place))) return `a closing ${quote} must be followed by a space`;
        break;
      } else if (quote === '"' && sign === "\\") {
        const code = /^x([0-9a-f]{2})/i.exec(line.slice(place + 1))?.[1];
        if (code !== undefined) {
          bytes.push(Number.parseInt(code, 16));
          place += 3;
        } else {
          place += 1;
          const next = line.charAt(place);
          bytes.push(...utf8(ESCAPES[next] ?? next));
        }
      } else if (quote === "'" && line.slice(place, place + 2) === "\\'") {
        bytes.push(39);
        place += 1;
      } else {
        const letter = String.fromCodePoint(line.codePointAt(place) ?? 0);
        bytes.push(...utf8(letter));
        place += letter.length - 1;
      }
    }
    args.push(Uint8Array.from(bytes));
  }
  return args;
}

export interface Line {
  /** As it was typed, but without secrets. */
  text: string;
  args: Uint8Array[];
  /** The arguments as text. */
  words: string[];
  secrets: string[];
  /** Why the line must not be sent; empty if it may be. */
  problem: string;
}

export function lineOf(typed: string): Line {
  const parsed = parseLine(typed);
  const isValid = typeof parsed !== "string";
  const words = isValid ? parsed.map(show) : typed.split(/[\s"']+/).filter(Boolean);
  const length = publicLength(words);
  return {
    text: length < words.length ? [...words.slice(0, length), HIDDEN].join(" ") : typed.trim(),
    args: isValid ? parsed : [],
    words,
    secrets: words.slice(length),
    problem: isValid ? unsupportedReason(words) : parsed,
  };
}

export interface Command {
  /** In upper case, with its container: `KV GET`. */
  name: string;
  syntax: string;
  summary: string;
}

/** Return the commands that a node documents in its reply to COMMAND DOCS. */
export function catalogueOf(reply: Reply): Command[] {
  const commands: Command[] = [];
  const take = (documents: Reply | undefined) => {
    for (const [name, document] of fieldsOf(documents)) {
      const fields = fieldsOf(document);
      const inner = fields.get("subcommands");
      if (inner !== undefined) take(inner);
      else {
        commands.push({
          name: name.replace("|", " ").toUpperCase(),
          syntax: syntaxOf(fields.get("arguments")),
          summary: textOf(fields.get("summary")),
        });
      }
    }
  };
  take(reply);
  return commands.sort((a, b) => (a.name < b.name ? -1 : 1));
}

function syntaxOf(reply: Reply | undefined, between = " "): string {
  return itemsOf(reply).map(argumentOf).join(between);
}

function argumentOf(reply: Reply): string {
  const fields = fieldsOf(reply);
  const flags = itemsOf(fields.get("flags")).map(textOf);
  const type = textOf(fields.get("type"));
  const token = textOf(fields.get("token"));
  let text = textOf(fields.get("name"));
  if (type === "pure-token") text = token;
  else if (type === "oneof") text = syntaxOf(fields.get("arguments"), " | ");
  else if (type === "block") text = syntaxOf(fields.get("arguments"));
  if (token && type !== "pure-token") text = `${token} ${text}`;
  if (flags.includes("multiple")) text = `${text} [${text} ...]`;
  if (flags.includes("optional")) return `[${text}]`;
  return type === "oneof" ? `<${text}>` : text;
}

/** Return the completions of a line; an exact match comes first. */
export function matches(line: string, commands: Command[]): Command[] {
  const typed = line.trimStart().toUpperCase().replace(/\s+/g, " ");
  if (typed === "") return [];
  const named = commands.filter((one) => `${typed} `.startsWith(`${one.name} `));
  const isComplete = named.some((one) => typed.startsWith(`${one.name} `));
  if (isComplete) return named.sort((a, b) => b.name.length - a.name.length).slice(0, 1);
  return [
    ...named,
    ...commands.filter((one) => one.name.startsWith(typed) && !named.includes(one)),
  ];
}

// Commands that are irreversible or affect other clients, with their warnings.
const DANGERS: [RegExp, string][] = [
  [/^FLUSHALL\b/, "It deletes every key of every database."],
  [/^FLUSHDB\b/, "It deletes every key of the database."],
  [/^KV FLUSHDB\b/, "It deletes every key of that database."],
  [/^FT\.DROP/, "It deletes the index, and may delete its documents."],
  [/^SWAPDB\b/, "It swaps two databases for all clients."],
  [
    /^(SCRIPT|FUNCTION) FLUSH\b/,
    "Applications that call these by name get errors until they load them again.",
  ],
  [/^FUNCTION (DELETE|RESTORE)\b/, "It changes the functions that applications call."],
  [/^RAFT MEMBER\b/, "It changes the cluster's membership."],
  [/^RAFT TRANSFER\b/, "Another node becomes the leader. Writes pause briefly."],
  [/^ACL (SETUSER|DELUSER)\b/, "It changes users and permissions on all nodes."],
  [/^(CONFIG SET|RAFT CONFIG RESET)\b/, "It changes a setting of this node, or of the whole cluster."],
  [/^CLIENT KILL\b/, "It closes connections of other clients."],
  [/^CLIENT PAUSE\b/, "It pauses all clients of this node."],
  [/^KV LEASE REVOKE\b/, "All keys that are bound to the lease are deleted."],
  [
    /^KEYS\b/,
    "It scans every key of the database at once, which is slow on a large dataset. Use the key tree instead.",
  ],
];

/** Return the warning for a dangerous command; empty for other commands. */
export function dangerOf(args: string[], database: number): string {
  const commands = commandStarts(args).map((start) => args.slice(start, start + 3).join(" ").toUpperCase());
  const danger = DANGERS.find(([name]) => commands.some((command) => name.test(command)));
  return danger?.[1].replace("the database", `database ${database}`) ?? "";
}

/** Return why the console does not support a command; empty if it does. */
export function unsupportedReason(args: string[]): string {
  const start = args.slice(0, 2).join(" ").toUpperCase();
  if (start === "CLIENT REPLY") return "the console needs every reply";
  if (start.startsWith("HELLO")) return "the page sends HELLO itself. Use Log in at the top";
  if (start.startsWith("AUTH"))
    return "use Log in at the top, which applies to the whole page";
  if (/^RESET\b/.test(start)) return "it would log the console out. Use DISCARD, UNSUBSCRIBE or Log out";
  if (start.startsWith("MONITOR"))
    return "its output is too much for this page: use raftkv cli or redis-cli";
  return "";
}
