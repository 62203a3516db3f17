// Converts stored bytes to the text of a form field and back, without altering them. Pure.

import { indented, lineEndOf, printableJson, readable, utf8 } from "./text";

const BOM = "\ufeff";

/** Return the text that stands for editable bytes. A field would lose a CR, and hide a BOM. */
export function draftOf(stored: Uint8Array, isJson = false): string {
  if (!isJson) return (readable(stored) ?? "").replace(/^\ufeff/, "").replaceAll("\r\n", "\n");
  const text = printableJson(stored);
  return indented(text) ?? text;
}

/** Return a draft's bytes, with the line endings and the BOM of the bytes that it began with. */
export function contentOf(draft: string, stored: Uint8Array): Uint8Array {
  const before = readable(stored) ?? "";
  const text = lineEndOf(before) === "\r\n" ? draft.replaceAll("\n", "\r\n") : draft;
  return utf8(before.startsWith(BOM) ? BOM + text : text);
}
