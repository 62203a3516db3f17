// A rate per second, with a bar that shows it in proportion to the largest of its table.

import { count } from "../format";

// Bars are scaled to at least this rate, so that on a quiet cluster nobody looks busy.
const LEAST = 100;

export function Rate({ value, most }: { value: number; most: number }) {
  return (
    <span className="rate">
      <b>{perSecond(value)}</b>
      <span aria-hidden="true">
        <i style={{ width: `${(100 * value) / Math.max(most, LEAST)}%` }} />
      </span>
    </span>
  );
}

export function perSecond(value: number): string {
  return value > 0 && value < 1 ? "< 1" : count(value);
}
