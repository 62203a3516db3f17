// Sets or removes a key's TTL.

import { useState } from "react";

import type { Channel } from "./channel";
import { describeFailure } from "./Confirm";
import { type Binary, bytesOf } from "./text";

const UNITS: [name: string, ms: number][] = [
  ["seconds", 1000],
  ["minutes", 60_000],
  ["hours", 3_600_000],
  ["days", 86_400_000],
];

interface Props {
  channel: Channel;
  name: Binary;
  endsAt_ms: number | null;
}

export function TtlEditor({ channel, name, endsAt_ms }: Props) {
  const [isOpen, setOpen] = useState(false);
  const [amount, setAmount] = useState("10");
  const [unit, setUnit] = useState("60000");
  const [problem, setProblem] = useState("");
  const key = bytesOf(name);

  const act = async (...args: Parameters<Channel["ask"]>) => {
    try {
      await channel.ask(...args);
      setProblem("");
      setOpen(false);
    } catch (error) {
      setProblem(describeFailure(error));
    }
  };
  if (!isOpen) {
    return (
      <button type="button" onClick={() => setOpen(true)}>
        Set TTL
      </button>
    );
  }
  const ms = Math.round(Number(amount) * Number(unit));
  const isGood = Number.isFinite(ms) && ms > 0;
  return (
    <form
      className="lifetime"
      onSubmit={(event) => {
        event.preventDefault();
        if (isGood) void act("PEXPIRE", key, ms);
      }}
    >
      <label>
        Expires in{" "}
        <input
          inputMode="decimal"
          size={5}
          autoFocus
          value={amount}
          onChange={(event) => setAmount(event.target.value)}
        />
      </label>
      <select aria-label="Unit" value={unit} onChange={(event) => setUnit(event.target.value)}>
        {UNITS.map(([word, length]) => (
          <option key={word} value={length}>
            {word}
          </option>
        ))}
      </select>
      <button type="submit" className="main" aria-disabled={!isGood}>
        Set
      </button>
      {endsAt_ms !== null && (
        <button type="button" onClick={() => void act("PERSIST", key)}>
          Remove TTL
        </button>
      )}
      <button type="button" onClick={() => setOpen(false)}>
        Cancel
      </button>
      <p role="alert" className="refusal">
        {problem}
      </p>
    </form>
  );
}
