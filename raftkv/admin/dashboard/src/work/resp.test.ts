import { describe, expect, it } from "vitest";

import { Decoder, type Reply, encode } from "./resp";

const bytes = (text: string) => Uint8Array.from(text, (sign) => sign.charCodeAt(0));
const string = (text: string): Reply => ({ kind: "bytes", bytes: bytes(text) });
const integer = (value: bigint): Reply => ({ kind: "integer", value });

describe("requests", () => {
  it("count bytes, not letters, and take any bytes", () => {
    const request = encode(["SET", "ä", new Uint8Array([0, 13, 10, 255]), 5]);
    expect([...request]).toEqual([
      ...bytes("*4\r\n$3\r\nSET\r\n$2\r\n\xc3\xa4\r\n$4\r\n\x00\r\n\xff\r\n$1\r\n5\r\n"),
    ]);
  });
});

describe("replies", () => {
  const cases: [name: string, sent: string, replies: Reply[]][] = [
    ["a status", "+OK\r\n", [{ kind: "status", text: "OK" }]],
    ["an error", "-ERR no\r\n", [{ kind: "error", text: "ERR no" }]],
    ["a long error", "!6\r\nERR\r\nx\r\n", [{ kind: "error", text: "ERR\r\nx" }]],
    ["a binary string", "$5\r\n\x00\r\n\xff$\r\n", [string("\x00\r\n\xff$")]],
    ["an empty string", "$0\r\n\r\n", [string("")]],
    ["a verbatim string", "=6\r\ntxt:ab\r\n", [string("ab")]],
    ["every null", "_\r\n$-1\r\n*-1\r\n", [{ kind: "null" }, { kind: "null" }, { kind: "null" }]],
    [
      "numbers beyond those of the browser",
      ":-9223372036854775808\r\n(3492890328409238509324850943850943825024385\r\n",
      [integer(-9223372036854775808n), integer(3492890328409238509324850943850943825024385n)],
    ],
    [
      "decimal numbers",
      ",1.5\r\n,-inf\r\n,inf\r\n,1e300\r\n",
      [1.5, -Infinity, Infinity, 1e300].map((value) => ({ kind: "double", value }) as Reply),
    ],
    ["truth", "#t\r\n#f\r\n", [true, false].map((value) => ({ kind: "boolean", value }) as Reply)],
    [
      "what is nested and empty",
      "*4\r\n*0\r\n%1\r\n+a\r\n~1\r\n:1\r\n%0\r\n*1\r\n*1\r\n_\r\n",
      [
        {
          kind: "array",
          items: [
            { kind: "array", items: [] },
            {
              kind: "map",
              items: [
                { kind: "status", text: "a" },
                { kind: "set", items: [integer(1n)] },
              ],
            },
            { kind: "map", items: [] },
            { kind: "array", items: [{ kind: "array", items: [{ kind: "null" }] }] },
          ],
        },
      ],
    ],
    [
      "a push between two replies",
      ":1\r\n>2\r\n$1\r\na\r\n:7\r\n:2\r\n",
      [integer(1n), { kind: "push", items: [string("a"), integer(7n)] }, integer(2n)],
    ],
    ["remarks, which are left out", "|1\r\n+ttl\r\n:3\r\n|0\r\n:2\r\n", [integer(2n)]],
  ];

  it.each(cases)("%s, whole and in pieces of any size", (_name, sent, replies) => {
    const all = bytes(sent);
    for (let size = 1; size <= all.length; size += 1) {
      const decoder = new Decoder();
      const got: Reply[] = [];
      for (let from = 0; from < all.length; from += size) {
        got.push(...decoder.feed(all.subarray(from, from + size)));
      }
      expect(got).toEqual(replies);
    }
  });

  it("of many megabytes arrive in linear time", () => {
    const decoder = new Decoder();
    const piece = new Uint8Array(16_384).fill(65);
    decoder.feed(bytes(`$${piece.length * 2000}\r\n`));
    for (let number = 0; number < 2000; number += 1) expect(decoder.feed(piece)).toEqual([]);
    const [reply] = decoder.feed(bytes("\r\n"));
    expect(reply?.kind === "bytes" && reply.bytes.length).toBe(piece.length * 2000);
  });

  it.each(["HTTP/1.1 400\r\n", "$x\r\n", "*-7\r\n", "*99999999999\r\n", "*1\r\n".repeat(100)])(
    "refuse what no node says: %j",
    (sent) => expect(() => new Decoder().feed(bytes(sent))).toThrow(),
  );
});
