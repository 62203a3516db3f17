// What the text in the search field means. Pure.

import { parseLine } from "./commandLine";
import { type Binary, binaryOf, utf8 } from "./text";

export interface Search {
  /** The glob pattern for SCAN. */
  pattern: Binary;
  /** The keys that the text may name exactly. */
  names: Binary[];
}

/**
 * Text matches anywhere in a name, and `*` is the only wildcard. Spaces around pasted text need not
 * match. Text in double quotes is read as in the console, and has no wildcard.
 */
export function searchOf(text: string): Search {
  const quoted = text.trimStart().startsWith('"') ? parseLine(text) : "";
  const exact = typeof quoted !== "string" && quoted.length === 1 ? quoted[0] : undefined;
  if (exact === undefined && text.includes("*")) {
    const parts = text.replace(/^\s+|\s+$/g, "*").split("*");
    return { pattern: parts.map((part) => literal(binaryOf(utf8(part)))).join("*"), names: [] };
  }
  const names = (exact ? [exact] : [...new Set([text.trim() || text, text])].map(utf8)).map(binaryOf);
  return { pattern: `*${literal(names[0] ?? "")}*`, names };
}

function literal(name: Binary): Binary {
  return name.replace(/[*?[\]\\]/g, "\\$&");
}
