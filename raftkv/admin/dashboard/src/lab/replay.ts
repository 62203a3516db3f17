// A saved run: the messages of the lab, and the state of the page at any of them.

import { type LabLive, type LabMessage, LAB_START, advanceLab } from "./state";

// Step size of the slider, which stops only at whole steps.
export const STEP_MS = 100;
// Cache the state every this many messages; seeking back replays from the nearest one.
const KEPT_EACH = 50;

/** Unpack what raftkv/lab/replay_file.py has packed. */
export async function unpack(text: string): Promise<LabMessage[]> {
  const packed = Uint8Array.from(atob(text.trim()), (letter) => letter.charCodeAt(0));
  const stream = new Blob([packed]).stream().pipeThrough(new DecompressionStream("gzip"));
  const lines = (await new Response(stream).text()).split("\n").filter(Boolean);
  return lines.map((line) => JSON.parse(line) as LabMessage);
}

export class Replay {
  readonly begin_ms: number;
  /** A whole number of steps after the beginning, and not before the last message. */
  readonly end_ms: number;
  private readonly kept = new Map<number, LabLive>([[0, LAB_START]]);
  private last: [place: number, live: LabLive] = [0, LAB_START];

  constructor(private readonly messages: LabMessage[]) {
    this.begin_ms = messages[0]?.at_ms ?? 0;
    const length_ms = (messages[messages.length - 1]?.at_ms ?? 0) - this.begin_ms;
    this.end_ms = this.begin_ms + Math.ceil(length_ms / STEP_MS) * STEP_MS;
  }

  /** Return what the page showed at a moment. */
  at(at_ms: number): LabLive {
    const wanted = Math.max(1, this.countUntil(at_ms));
    const [lastPlace, lastLive] = this.last;
    let place = wanted - (wanted % KEPT_EACH);
    while (!this.kept.has(place)) place -= KEPT_EACH;
    let live = this.kept.get(place) ?? LAB_START;
    if (lastPlace <= wanted && lastPlace > place) [place, live] = [lastPlace, lastLive];
    for (const message of this.messages.slice(place, wanted)) {
      live = advanceLab(live, message);
      place += 1;
      if (place % KEPT_EACH === 0) this.kept.set(place, live);
    }
    this.last = [place, live];
    return live;
  }

  /** Return the first moment at which the page showed an event: that of the next message. */
  showing(event_ms: number): number {
    return this.messages[this.countUntil(event_ms)]?.at_ms ?? this.end_ms;
  }

  /** Return the moments that show faults, recoveries, elections and checks. */
  marks(): { number: number; at_ms: number; kind: string }[] {
    const { story } = this.at(this.end_ms).lab;
    return story.filter((one) => MARKED.has(one.kind)).map((one) => ({ ...one, at_ms: this.showing(one.at_ms) }));
  }

  private countUntil(at_ms: number): number {
    let low = 0;
    let high = this.messages.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if ((this.messages[middle]?.at_ms ?? 0) <= at_ms) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}

const MARKED = new Set(["hurt", "heal", "flow", "leader", "kept", "broken"]);
