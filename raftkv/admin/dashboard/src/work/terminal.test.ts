import { describe, expect, it } from "vitest";

import { Failure } from "./channel";
import { lineOf } from "./commandLine";
import { type Place, Terminal } from "./terminal";
import { show } from "./text";

/** Type lines; return those that were sent. The lines `fails` and `dies` get an error and no reply. */
async function sentOf(script: string, { fails = "", dies = "", isAhead = false } = {}): Promise<string> {
  const terminal = new Terminal();
  const sent: string[] = [];
  const request: Place["channel"]["request"] = async (args) => {
    const line = (args as Uint8Array[]).map(show).join(" ");
    sent.push(line);
    if (line === dies) throw new Failure("unknown", "The node did not reply");
    return { kind: line === fails ? "error" : "status", text: "" };
  };
  let last = Promise.resolve();
  for (const line of script.split("; ")) {
    if (line === "(loss)") terminal.lose();
    else last = terminal.enter(lineOf(line), { channel: { database: 0, request }, select: () => true });
    if (!isAhead) await last;
  }
  await last;
  return sent.join("; ");
}

describe("the console", () => {
  it.each([
    ["(loss); DEL k", "DEL k"],
    ["multi; (loss); DEL k; MULTI; SELECT 1; DEL k; EXEC; GET k", "multi; GET k"],
    ["WATCH k; (loss); MULTI; DEL k; DISCARD; GET k", "WATCH k; GET k"],
    ["WATCH k; UNWATCH; (loss); DEL k", "WATCH k; UNWATCH; DEL k"],
    ["MULTI; UNWATCH; (loss); DEL k", "MULTI; UNWATCH"],
    ["WATCH k; MULTI; EXEC; (loss); DEL k", "WATCH k; MULTI; EXEC; DEL k"],
  ])("sends nothing of a lost transaction: %s", async (script, sent) => {
    expect(await sentOf(script)).toBe(sent);
  });

  it("follows a transaction through errors and missing replies", async () => {
    expect(await sentOf("MULTI; DEL k", { dies: "MULTI" })).toBe("MULTI");
    expect(await sentOf("MULTI; EXEC; GET k", { dies: "EXEC" })).toBe("MULTI; EXEC; GET k");
    expect(await sentOf("MULTI; (loss); GET k", { fails: "MULTI" })).toBe("MULTI; GET k");
    expect(await sentOf("MULTI; EXEC; (loss); GET k", { fails: "EXEC" })).toBe("MULTI; EXEC; GET k");
    expect(await sentOf("MULTI; DISCARD; (loss); DEL k", { fails: "DISCARD" })).toBe("MULTI; DISCARD");
  });

  it("drops what was typed behind a command that then failed", async () => {
    expect(await sentOf("MULTI; DEL k", { isAhead: true })).toBe("MULTI; DEL k");
    expect(await sentOf("MULTI; DEL k", { isAhead: true, fails: "MULTI" })).toBe("MULTI");
    expect(await sentOf("BLPOP q 0; DEL k", { isAhead: true, dies: "BLPOP q 0" })).toBe("BLPOP q 0");
    expect(await sentOf("SELECT x; DEL k", { isAhead: true })).toBe("");
  });
});
