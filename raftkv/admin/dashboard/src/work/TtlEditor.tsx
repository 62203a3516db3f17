// Asks when a key or a field expires.

import { Failure } from "./channel";
import type { Question } from "./edit";
import { Countdown } from "./Expiry";

const UNITS = { seconds: 1000, minutes: 60_000, hours: 3_600_000, days: 86_400_000 };
// A node would reject a far longer TTL only after it has written the value.
const TTL_MS_MAX = 36_500 * UNITS.days;

export interface Choice {
  /** Empty until the user has chosen. */
  mode: "" | "never" | "kept" | "new";
  amount: string;
  unit: keyof typeof UNITS;
}

/** Propose the former deadline. If that has passed or is unknown, the user must choose. */
export function proposal({ endsAt_ms, isNew }: Question): Choice {
  const former = endsAt_ms === null ? "never" : (endsAt_ms ?? 0) > Date.now() ? "kept" : "";
  return { mode: isNew ? "new" : former, amount: "10", unit: "minutes" };
}

/** Return the chosen TTL in milliseconds, or null for none. Throws a `Failure` if there is no valid choice. */
export function ttlOf({ of, endsAt_ms }: Question, { mode, amount, unit }: Choice): number | null {
  if (mode === "never") return null;
  const ms = Math.round(mode === "new" ? Number(amount) * UNITS[unit] : (endsAt_ms ?? 0) - Date.now());
  if (ms > 0 && ms <= TTL_MS_MAX) return ms;
  throw new Failure("refused", mode === "new" ? "the TTL must be between 1 ms and 100 years" : `choose when the ${of} expires`);
}

export function TtlEditor(props: { question: Question; choice: Choice; choose(choice: Choice): void }) {
  const { question, choice, choose } = props;
  const { of, endsAt_ms } = question;
  const option = (mode: Choice["mode"], label: React.ReactNode) => (
    <label>
      <input type="radio" name={of} checked={choice.mode === mode} onChange={() => choose({ ...choice, mode })} /> {label}
    </label>
  );
  const isPast = typeof endsAt_ms === "number" && endsAt_ms <= Date.now();
  return (
    <fieldset className="lifetime">
      <legend>
        {isPast && "Its TTL has run out. "}
        {endsAt_ms === undefined && "Its former deadline is unknown. "}
        The {of} expires
      </legend>
      {option("never", "never")}
      {typeof endsAt_ms === "number" && !isPast && option("kept", <>as before, <Countdown to_ms={endsAt_ms} /></>)}
      <span>
        {option("new", "in")}{" "}
        <input
          aria-label={`TTL of the ${of}`}
          inputMode="decimal"
          size={5}
          value={choice.amount}
          onChange={(event) => choose({ ...choice, mode: "new", amount: event.target.value })}
        />{" "}
        <select
          aria-label="Unit"
          value={choice.unit}
          onChange={(event) => choose({ ...choice, mode: "new", unit: event.target.value as Choice["unit"] })}
        >
          {Object.keys(UNITS).map((word) => (
            <option key={word}>{word}</option>
          ))}
        </select>
      </span>
    </fieldset>
  );
}
