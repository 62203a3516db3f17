import { describe, expect, it } from "vitest";

import { catalogueOf, dangerOf, lineOf, matches, unsupportedReason, parseLine } from "./commandLine";
import { Decoder, type Reply } from "./resp";
import { show } from "./text";

const args = (line: string) => {
  const found = parseLine(line);
  return typeof found === "string" ? found : found.map(show);
};

describe("a line of the console", () => {
  it.each([
    ["  GET   a ", ["GET", "a"]],
    [`SET "a b" 'it\\'s'`, ["SET", "a b", "it's"]],
    [`SET k ""`, ["SET", "k", ""]],
    [`SET k "\\x41\\n\\"\\q"`, ["SET", "k", 'A\n"q']],
    [`SET k "\\xff\\x00"`, ["SET", "k", "\\xff\\x00"]],
    ["SET 漢 😀x", ["SET", "漢", "😀x"]],
    [`SET a"b c`, ["SET", 'a"b', "c"]],
    [`SET "a`, `a closing " is missing`],
    [`SET "a"b`, `a closing " must be followed by a space`],
  ])("%j", (line, expected) => expect(args(line)).toEqual(expected));

  it("is dangerous by what it does, however it is written", () => {
    expect(dangerOf(["flushall", "ASYNC"], 0)).toMatch(/every key/);
    expect(dangerOf(["raft", "member", "remove", "n1"], 0)).not.toBe("");
    expect(dangerOf(["raft", "on", "@leader", "raft", "member", "remove", "n1"], 0)).toMatch(/membership/);
    expect(dangerOf(["KV", "FLUSHDB", "0"], 0)).not.toBe("");
    expect(dangerOf(["GET", "FLUSHALL"], 0)).toBe("");
    expect(dangerOf(["FLUSHALLS"], 0)).toBe("");
    expect(unsupportedReason(["client", "reply", "off"])).not.toBe("");
    expect(unsupportedReason(["CLIENT", "LIST"])).toBe("");
  });
});

function reply(text: string): Reply {
  const [only] = new Decoder().feed(Uint8Array.from(text, (sign) => sign.charCodeAt(0)));
  return only as Reply;
}

describe("the catalogue", () => {
  const commands = catalogueOf(
    reply(
      [
        "%2 +set %2 +summary +Sets +arguments",
        "*3 %2 +name +key +type +key",
        "%3 +name +s +type +integer +token +EX".replace("%3", "%4").concat(" +flags *1 +optional"),
        "%3 +name +c +type +oneof +arguments *2 %3 +name +nx +type +pure-token +token +NX %3 +name +xx +type +pure-token +token +XX",
        "+kv %2 +summary +More +subcommands %2 +kv|get %1 +summary +Gets +kv|getall %1 +summary +All",
      ]
        .join(" ")
        .replaceAll(" ", "\r\n")
        .concat("\r\n"),
    ),
  );

  it("names commands with what they take", () => {
    expect(commands).toEqual([
      { name: "KV GET", syntax: "", summary: "Gets" },
      { name: "KV GETALL", syntax: "", summary: "All" },
      { name: "SET", syntax: "key [EX s] <NX | XX>", summary: "Sets" },
    ]);
  });

  it("finds what a line may become", () => {
    const names = (line: string) => matches(line, commands).map((one) => one.name);
    expect(names("")).toEqual([]);
    expect(names("k")).toEqual(["KV GET", "KV GETALL"]);
    expect(names("kv  get")).toEqual(["KV GET", "KV GETALL"]);
    expect(names("kv get a")).toEqual(["KV GET"]);
    expect(names("set a b")).toEqual(["SET"]);
    expect(names("nothing")).toEqual([]);
  });
});

describe("a line with a password", () => {
  it.each([
    ["auth ann s3 cret", "auth"],
    ['AUTH "s3cret', "AUTH"],
    ["HELLO 3 AUTH ann s3cret", "HELLO 3 AUTH"],
    ["ACL SETUSER ann on >s3 +cret", "ACL SETUSER ann on"],
    ["ACL SETUSER >s3cret", "ACL SETUSER"],
    ["ACL SETUSER ann ~* s3cret", "ACL SETUSER ann ~*"],
    ['ACL SETUSER ann "~* >s3cret"', "ACL SETUSER ann"],
    ["ACL SETUSR ann <s3cret", "ACL SETUSR ann"],
    ["CONFIG SET maxmemory 1 masterauth s3cret", "CONFIG SET maxmemory 1 masterauth"],
    ["MIGRATE h 1 k 0 5 AUTH s3cret", "MIGRATE h 1 k 0 5 AUTH"],
    ["RAFT ON * CONFIG SET requirepass s3cret", "RAFT ON * CONFIG SET requirepass"],
    ["KV ONCE 1 2 3 ACL SETUSER ann #5e88", "KV ONCE 1 2 3 ACL SETUSER ann"],
    ["SET url redis://:s3cret@host", "SET url"],
  ])("is cut short: %s", (typed, shown) => {
    expect(lineOf(typed).text).toBe(`${shown} (redacted)`);
  });

  it.each(["GET auth", "HSET auth  a b", "CONFIG GET requirepass", "ACL SETUSER ann on db=3 (~a* +get) allkeys"])(
    "is not mistaken for %s",
    (typed) => expect(lineOf(typed)).toMatchObject({ text: typed, secrets: [] }),
  );
});

it("warns of a dangerous command that another one carries", () => {
  for (const line of ["KV TXN 0 1 1 FLUSHALL 0", "RAFT ON n2 KV ONCE 1 1 FLUSHDB", "FT.DROPINDEX i DD"]) {
    expect(dangerOf(line.split(" "), 0)).toMatch(/deletes/);
  }
  expect(dangerOf(["SET", "flushall", "1"], 0)).toBe("");
});

it("hides a password in a mistyped command", () => {
  for (const line of ["redis-cli ACL SETUSER bob >hunter2", "redis-cli -a hunter2 PING", "ACL SETUSER bob ~* +get,>hunter2"]) {
    expect(lineOf(line).text).not.toContain("hunter2");
  }
});
