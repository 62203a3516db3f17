// Finds passwords in a console line. Pure.

export const HIDDEN = "(redacted)";

// Commands that carry other commands.
const CARRIERS = /^(RAFT ON|KV ONCE|KV TXN|ACL DRYRUN|COMMAND GETKEYS\w*) /;
// A rule that is not a password. Any other word may be one that lacks its `>`.
const RULE = /^\(?([-+~%&]|db=|(on|off|nopass|all[a-z]+|reset[a-z]*|clearselectors)?\)?$)/i;
const URL_WITH_PASSWORD = /:\/\/[^/@\s]*:[^@\s]+@/;

/** Return the places in a line at which a command may begin. */
export function commandStarts(words: string[]): number[] {
  return CARRIERS.test(`${words.slice(0, 2).join(" ").toUpperCase()} `) ? [...words.keys()] : [0];
}

/**
 * Return how many words at the start of a command are free of secrets. All words after a password
 * count as secret, because one with a space may have been typed without quotes.
 */
export function publicLength(words: string[]): number {
  // A line for a shell may have a password anywhere.
  if (/(-cli|raftkv)$/.test(words[0] ?? "")) return 1;
  const places = commandStarts(words).map((start) => secretIn(words, start));
  places.push(words.findIndex((word) => URL_WITH_PASSWORD.test(word)));
  return places.reduce((least, place) => (place < 0 ? least : Math.min(least, place)), words.length);
}

/** Return the place of the first secret of the command at `start`; -1 if it has none. */
function secretIn(words: string[], start: number): number {
  const first = (from: number, test: (word: string, before: string) => boolean) =>
    words.findIndex((word, place) => place >= start + from && test(word, words[place - 1] ?? ""));
  switch (words[start]?.toUpperCase()) {
    case "AUTH":
      return start + 1;
    case "HELLO":
      return first(1, (word) => !/^([23]|AUTH)$/i.test(word));
    case "MIGRATE":
      return first(1, (_, before) => /^AUTH2?$/i.test(before));
    case "CONFIG":
    case "SENTINEL":
      return first(1, (_, before) => /pass|auth|secret/i.test(before));
    case "ACL":
      if (words[start + 1]?.toUpperCase() === "SETUSER") {
        return first(2, (word, before) => /^[#!]|[<>]/.test(word) || (!/^SETUSER$/i.test(before) && !isRule(word)));
      }
      return first(1, (word) => /^[<>]/.test(word));
    default:
      return -1;
  }
}

function isRule(word: string): boolean {
  return word.split(" ").every((part) => RULE.test(part));
}
