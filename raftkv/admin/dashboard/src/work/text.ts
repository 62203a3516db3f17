// Conversions between bytes, display text and map keys. Pure.

import type { Reply } from "./resp";

const STRICT = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const ENCODER = new TextEncoder();
// Control characters other than tab and line endings, and bidirectional overrides.
const UNREADABLE =
  /[\u0000-\u0008\u000b\u000c\u000e-\u001f\u007f-\u009f\u202a-\u202e\u2066-\u2069]/;
// Characters that are invisible in a name, or look like a single space.
const UNSEEN = /(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}]|(?<= ) /u;
// Indenting a deeply nested text multiplies its length.
const INDENTED_LENGTH_MAX = 1_000_000;

/** Bytes as a string with one character per byte, for comparisons and map keys. */
export type Binary = string;

export function binaryOf(bytes: Uint8Array): Binary {
  let text = "";
  for (let from = 0; from < bytes.length; from += 8192) {
    text += String.fromCharCode(...bytes.subarray(from, from + 8192));
  }
  return text;
}

export function bytesOf(binary: Binary): Uint8Array {
  return Uint8Array.from(binary, (sign) => sign.charCodeAt(0));
}

export function utf8(text: string): Uint8Array {
  return ENCODER.encode(text);
}

export function isSame(one: Uint8Array | null, other: Uint8Array | null): boolean {
  if (one === null || other === null) return one === other;
  return one.length === other.length && one.every((byte, place) => byte === other[place]);
}

/** Return at most `most` bytes, without splitting a UTF-8 character. */
export function truncated(bytes: Uint8Array, most: number): Uint8Array {
  let end = most;
  while (end > most - 3 && ((bytes[end] ?? 0) & 0xc0) === 0x80) end -= 1;
  return bytes.subarray(0, end);
}

/** Decode bytes as printable text; null if they are binary. */
export function readable(bytes: Uint8Array): string | null {
  try {
    const text = STRICT.decode(bytes);
    return UNREADABLE.test(text) ? null : text;
  } catch {
    return null;
  }
}

/** Return JSON with its unprintable characters escaped, which does not change its value. */
export function printableJson(bytes: Uint8Array): string {
  return new TextDecoder()
    .decode(bytes, { stream: true }) // Omits a character that was cut at the end.
    .replace(
      new RegExp(UNREADABLE, "g"),
      (sign) => `\\u${sign.charCodeAt(0).toString(16).padStart(4, "0")}`,
    );
}

/** Indent a JSON object or array, keeping its literals unchanged; null for other text. */
export function indented(text: string): string | null {
  if (!/^\s*[[{]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let lines = "";
  let depth = 0;
  let before = "";
  for (const [token] of text.matchAll(/"(?:[^"\\]|\\.)*"|[[\]{},:]|[^\s[\]{},:"]+/g)) {
    const isEnd = token === "]" || token === "}";
    if (isEnd) depth -= 1;
    const isEmpty = isEnd && (before === "[" || before === "{");
    if ((isEnd && !isEmpty) || (!isEnd && ["[", "{", ","].includes(before))) {
      lines += `\n${"  ".repeat(depth)}`;
    }
    lines += token === ":" ? ": " : token;
    if (token === "[" || token === "{") depth += 1;
    if (lines.length > INDENTED_LENGTH_MAX) return null;
    before = token;
  }
  return lines === text ? null : lines;
}

/** Return a text's line ending; null if it is mixed or unsupported. */
export function lineEndOf(text: string): "\n" | "\r\n" | null {
  if (!text.includes("\r")) return "\n";
  return /^(?:[^\r\n]|\r\n)*$/.test(text) ? "\r\n" : null;
}

/** Whether the bytes survive a round trip through a browser's text field. */
export function isEditable(bytes: Uint8Array): boolean {
  const text = readable(bytes);
  return text !== null && lineEndOf(text) !== null;
}

/** Return bytes as text; escape binary bytes in the console's syntax: `\xff`. */
export function show(bytes: Uint8Array): string {
  return readable(bytes) ?? escaped(bytes);
}

/** Return a name as no other name is shown: in the console's quotes if it could be misread. */
export function nameOf(bytes: Uint8Array): string {
  const text = readable(bytes);
  // An accent may be a character of its own, or part of its letter.
  const isText = text !== null && text === text.normalize();
  if (isText && !UNSEEN.test(text) && !/^$|^[ "]| $/.test(text)) return text;
  const inner = (isText ? text.replaceAll("\\", "\\x5c") : escaped(bytes))
    .replace(new RegExp(UNSEEN, "gu"), (sign) => [...utf8(sign)].map((byte) => `\\x${hex(byte)}`).join(""))
    .replaceAll('"', '\\"');
  return `"${inner}"`;
}

function escaped(bytes: Uint8Array): string {
  let text = "";
  for (const byte of bytes) {
    const isPlain = byte >= 32 && byte < 127 && byte !== 92;
    text += isPlain ? String.fromCharCode(byte) : `\\x${hex(byte)}`;
  }
  return text;
}

/** Return a hex dump with offsets, bytes and characters. */
export function dump(bytes: Uint8Array): string {
  const lines: string[] = [];
  for (let from = 0; from < bytes.length; from += 16) {
    const part = [...bytes.subarray(from, from + 16)];
    const letters = part.map((byte) =>
      byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "·",
    );
    const codes = part.map(hex).join(" ").padEnd(47);
    lines.push(`${from.toString(16).padStart(6, "0")}  ${codes}  ${letters.join("")}`);
  }
  return lines.join("\n");
}

function hex(byte: number): string {
  return byte.toString(16).padStart(2, "0");
}

/** Percent-encode a key for the URL fragment. */
export function toAddress(key: Binary): string {
  return key.replace(/[^\w:.~-]/g, (sign) => `%${hex(sign.charCodeAt(0))}`);
}

export function fromAddress(text: string): Binary {
  return text.replace(/%([0-9a-f]{2})/gi, (_, code: string) =>
    String.fromCharCode(Number.parseInt(code, 16)),
  );
}

/** Return a scalar reply as text; empty for other replies. */
export function textOf(reply: Reply | undefined): string {
  switch (reply?.kind) {
    case "status":
    case "error":
      return reply.text;
    case "bytes":
      return show(reply.bytes);
    case "integer":
    case "double":
    case "boolean":
      return String(reply.value);
    default:
      return "";
  }
}

export function numberOf(reply: Reply | undefined): number {
  return Number(textOf(reply) || "0");
}

export function itemsOf(reply: Reply | undefined): Reply[] {
  return reply !== undefined && "items" in reply ? reply.items : [];
}

/** Return the fields of a map by their names. */
export function fieldsOf(reply: Reply | undefined): Map<string, Reply> {
  const items = itemsOf(reply);
  const fields = new Map<string, Reply>();
  for (let place = 0; place + 1 < items.length; place += 2) {
    fields.set(textOf(items[place]), items[place + 1] as Reply);
  }
  return fields;
}

export function rawOf(reply: Reply | undefined): Uint8Array {
  if (reply?.kind === "bytes") return reply.bytes;
  return utf8(textOf(reply));
}
