import { describe, expect, it } from "vitest";

import { parseLine } from "./commandLine";
import {
  binaryOf,
  bytesOf,
  dump,
  fromAddress,
  indented,
  isEditable,
  lineEndOf,
  nameOf,
  printableJson,
  readable,
  show,
  toAddress,
  truncated,
  utf8,
} from "./text";

const EVERY_BYTE = Uint8Array.from({ length: 256 }, (_, value) => value);

describe("bytes", () => {
  it("are text where they can be read, and else shown as what they are", () => {
    expect(show(utf8("größer 漢字\n\t"))).toBe("größer 漢字\n\t");
    expect(show(Uint8Array.of(97, 0, 255, 92))).toBe("a\\x00\\xff\\x5c");
    expect(readable(Uint8Array.of(0xc3))).toBeNull();
  });

  it("can be edited where no line end would be changed unseen", () => {
    const texts = ["", "a\nb", "a\r\nb\r\n", "a\r\nb\n", "a\rb", "\r"];
    expect(texts.map((text) => isEditable(utf8(text)))).toEqual([
      true,
      true,
      true,
      false,
      false,
      false,
    ]);
    expect(lineEndOf("a\r\nb")).toBe("\r\n");
    expect(isEditable(Uint8Array.of(255))).toBe(false);
  });

  it("are indented where they are JSON, and no number changes", () => {
    const text = '{"a":[1, 12345678901234567890.10,{}],"b":{"c":"x, [y]: \\"z\\""},"d":[]}';
    expect(indented(text)).toBe(
      [
        "{",
        '  "a": [',
        "    1,",
        "    12345678901234567890.10,",
        "    {}",
        "  ],",
        '  "b": {',
        '    "c": "x, [y]: \\"z\\""',
        "  },",
        '  "d": []',
        "}",
      ].join("\n"),
    );
    expect(JSON.parse(indented(text) ?? "")).toEqual(JSON.parse(text));
    expect([indented("12"), indented("{a}"), indented("[]")]).toEqual([null, null, null]);
  });

  it("are not indented where that would take megabytes", () => {
    expect(indented(`${"[".repeat(128)}${"0,".repeat(30_000)}0${"]".repeat(128)}`)).toBeNull();
  });

  it("are truncated between characters", () => {
    const texts = [1, 4, 5, 9].map((most) => show(truncated(utf8("a😀b"), most)));
    expect(texts).toEqual(["a", "a", "a😀", "a😀b"]);
    expect(printableJson(utf8('"a😀').subarray(0, 4))).toBe('"a');
  });

  it("cannot turn the direction of the text around them", () => {
    expect(readable(utf8("abc\u202egpj.exe"))).toBeNull();
  });

  it("come through an address unchanged", () => {
    const address = toAddress(binaryOf(EVERY_BYTE));
    expect(address).toMatch(/^[\w:.~%-]+$/);
    expect(bytesOf(fromAddress(address))).toEqual(EVERY_BYTE);
    expect(toAddress("user:7")).toBe("user:7");
  });

  it("are dumped with their places and letters", () => {
    expect(dump(EVERY_BYTE.subarray(60, 78)).split("\n")[1]).toBe(
      `000010  4c 4d${" ".repeat(42)}  LM`,
    );
  });
});

describe("a name", () => {
  it.each(["user:7", "a b", "App\\Models", "é漢😀", 'a"b', "\\xff"])("is shown as it is: %s", (name) => {
    expect(nameOf(utf8(name))).toBe(name);
  });

  const odd = ["", " ", "a b ", " a", "a  b", "a\u00a0b", "a\tb", "a\n", "\ufeffa", "a\u200b", "e\u0301", '"a"', "\\ "];
  it.each([...odd.map(utf8), EVERY_BYTE])("is quoted for the console if it could be misread", (name) => {
    expect(nameOf(name)).toMatch(/^"(?!.*  )[ -~]*"$/);
    expect(parseLine(nameOf(name))).toEqual([name]);
  });
});
