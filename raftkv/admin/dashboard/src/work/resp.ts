// RESP3 encoder and incremental decoder. Pure: owns no socket.

/** A typed reply. Strings are bytes, because they need not be valid text. */
export type Reply =
  | { kind: "status" | "error"; text: string }
  | { kind: "bytes"; bytes: Uint8Array }
  | { kind: "integer"; value: bigint }
  | { kind: "double"; value: number }
  | { kind: "boolean"; value: boolean }
  | { kind: "null" }
  | { kind: "array" | "set" | "push" | "map"; items: Reply[] };

export type Argument = string | number | Uint8Array;

const ENCODER = new TextEncoder();
const DECODER = new TextDecoder();
const CR = 13;
const LF = 10;
const NULL: Reply = { kind: "null" };
// Nesting limit; deeper than any reply of a node.
const DEPTH_MAX = 64;

/** Encode one request. */
export function encode(args: Argument[]): Uint8Array {
  const parts: Uint8Array[] = [ENCODER.encode(`*${args.length}\r\n`)];
  for (const word of args) {
    const bytes = word instanceof Uint8Array ? word : ENCODER.encode(String(word));
    parts.push(ENCODER.encode(`$${bytes.length}\r\n`), bytes, ENCODER.encode("\r\n"));
  }
  const whole = new Uint8Array(parts.reduce((total, part) => total + part.length, 0));
  let place = 0;
  for (const part of parts) {
    whole.set(part, place);
    place += part.length;
  }
  return whole;
}

/** An array, map or the like whose elements are still coming. */
interface Open {
  kind: "array" | "set" | "push" | "map" | "attribute";
  items: Reply[];
  length: number;
}

/** Decodes replies from bytes that arrive in arbitrary chunks. */
export class Decoder {
  private buffer = new Uint8Array(1024);
  private start = 0;
  private end = 0;
  private open: Open[] = [];

  /** Take the next bytes and return the replies that are now complete. */
  feed(bytes: Uint8Array): Reply[] {
    this.append(bytes);
    const whole: Reply[] = [];
    for (;;) {
      const reply = this.next();
      if (reply === null) return whole;
      const closed = this.close(reply);
      if (closed !== null) whole.push(closed);
    }
  }

  private append(bytes: Uint8Array): void {
    const held = this.end - this.start;
    if (this.end + bytes.length > this.buffer.length) {
      const target =
        held + bytes.length > this.buffer.length
          ? new Uint8Array(2 * (held + bytes.length))
          : this.buffer;
      target.set(this.buffer.subarray(this.start, this.end));
      this.buffer = target;
      this.start = 0;
      this.end = held;
    }
    this.buffer.set(bytes, this.end);
    this.end += bytes.length;
  }

  /** Return the next scalar or empty aggregate; null if more bytes are needed. */
  private next(): Reply | null {
    for (;;) {
      const line = this.lineEnd();
      if (line < 0) return null;
      const type = String.fromCharCode(this.buffer[this.start] ?? 0);
      const text = DECODER.decode(this.buffer.subarray(this.start + 1, line));
      const behind = line + 2;
      if ("$=!".includes(type)) {
        const length = sizeOf(text);
        if (length >= 0) {
          if (this.end < behind + length + 2) return null;
          const bytes = this.buffer.slice(behind, behind + length);
          this.start = behind + length + 2;
          if (type === "!") return { kind: "error", text: DECODER.decode(bytes) };
          // A verbatim string begins with its format: `txt:`.
          return { kind: "bytes", bytes: type === "=" ? bytes.subarray(4) : bytes };
        }
      }
      this.start = behind;
      const kind = AGGREGATES[type];
      if (kind === undefined) return scalar(type, text);
      const size = sizeOf(text);
      if (size < 0) return NULL;
      const length = kind === "map" || kind === "attribute" ? 2 * size : size;
      if (length === 0 && kind !== "attribute") return { kind, items: [] };
      if (length === 0) continue;
      if (this.open.length === DEPTH_MAX) throw new Error("a reply is nested too deeply");
      this.open.push({ kind, items: [], length });
    }
  }

  /** Add a value to the open aggregate; return the reply that it completes. */
  private close(reply: Reply): Reply | null {
    for (;;) {
      const last = this.open[this.open.length - 1];
      if (last === undefined) return reply;
      last.items.push(reply);
      if (last.items.length < last.length) return null;
      this.open.pop();
      // An attribute describes the next reply and is not a reply itself.
      if (last.kind === "attribute") return null;
      reply = { kind: last.kind, items: last.items };
    }
  }

  private lineEnd(): number {
    for (let from = this.start; ;) {
      const place = this.buffer.indexOf(CR, from);
      if (place < 0 || place + 1 >= this.end) return -1;
      if (this.buffer[place + 1] === LF) return place;
      from = place + 1;
    }
  }
}

const AGGREGATES: Record<string, Open["kind"]> = {
  "*": "array",
  "~": "set",
  ">": "push",
  "%": "map",
  "|": "attribute",
};

function sizeOf(text: string): number {
  if (!/^(-1|\d{1,10})$/.test(text)) throw new Error(`invalid length in a reply: ${text.slice(0, 20)}`);
  return Number(text);
}

function scalar(type: string, text: string): Reply {
  switch (type) {
    case "+":
      return { kind: "status", text };
    case "-":
      return { kind: "error", text };
    case ":":
    case "(":
      return { kind: "integer", value: BigInt(text) };
    case ",":
      return { kind: "double", value: Number(text.replace("inf", "Infinity")) };
    case "#":
      return { kind: "boolean", value: text === "t" };
    case "_":
    case "$":
      return NULL;
    default:
      throw new Error("the node's reply is not valid RESP");
  }
}
