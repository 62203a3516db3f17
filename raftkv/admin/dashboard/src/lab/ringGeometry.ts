// Geometry of the ring of nodes and their links. Pure.

export interface Spot {
  x: number;
  y: number;
}

export const WIDTH = 460;
export const NODE_RADIUS = 40;
const RADIUS = 130;
// Above and below a node there is room for three lines of notes.
export const LINE = 17;
const ROOM = NODE_RADIUS + 12 + 3 * LINE;

/** Return the positions of `count` nodes on a ring, the first at the top. */
export function spotsOf(count: number): Spot[] {
  return Array.from({ length: count }, (_, place) => {
    const angle = (2 * Math.PI * place) / count - Math.PI / 2;
    return {
      x: WIDTH / 2 + RADIUS * Math.cos(angle),
      y: ROOM + RADIUS + RADIUS * Math.sin(angle),
    };
  });
}

/** Return the height of the drawing. */
export function heightOf(spots: Spot[]): number {
  return Math.max(0, ...spots.map((spot) => spot.y)) + ROOM;
}

/** Return the y position of the first line of notes, away from the links. */
export function notesAt(spot: Spot, lines: number): number {
  const isUp = spot.y < ROOM + RADIUS;
  return spot.y + (isUp ? -NODE_RADIUS - 10 - LINE * (lines - 1) : NODE_RADIUS + 20);
}

export function between(one: Spot, other: Spot, share = 0.5): Spot {
  return { x: one.x + (other.x - one.x) * share, y: one.y + (other.y - one.y) * share };
}

/** Return every pair, each once. */
export function pairsOf<Item>(items: Item[]): [Item, Item][] {
  return items.flatMap((one, place) =>
    items.slice(place + 1).map((other): [Item, Item] => [one, other]),
  );
}
