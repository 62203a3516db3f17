// Chooses the page's database among those that its user may use.

import type { Context } from "../context";
import { count } from "../format";
import { go, useRoute } from "../route";

/** Assumed where a node of 0.7.0 cannot name the user's databases. */
export const EVERY_DATABASE = Array.from({ length: 16 }, (_, number) => number);

interface Props {
  context: Context;
  /** The number of keys in each database that has any, if that is known. */
  sizes?: ReadonlyMap<number, number> | null;
}

export function DatabaseSelect({ context: { database, databases }, sizes }: Props) {
  const { view } = useRoute();
  if (databases === null) return null;
  return (
    <select
      aria-label="Database"
      value={database}
      onChange={(event) => go({ view, database: Number(event.target.value) })}
    >
      {(databases.includes(database) ? databases : [database, ...databases]).map((number) => (
        <option key={number} value={number}>
          {`Database ${number}${sizes ? ` (${count(sizes.get(number) ?? 0)})` : ""}`}
        </option>
      ))}
    </select>
  );
}
