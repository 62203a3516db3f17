// A line chart of the last minutes. All charts of a view share one cursor.

import { useEffect, useRef, useState } from "react";

import { JOINED_MS, type Period } from "../chartData";
import { clock } from "../format";

const HEIGHT = 104;
// Room for the label of the scale above the plot, and for the times below it.
const TOP = 18;
const AXIS = 18;
// Half the width of a time's label.
const LABEL = 26;

export interface Line {
  name: string;
  values: (number | null)[];
  isSecond?: boolean;
}

interface Props {
  title: string;
  meaning: string;
  times: number[];
  lines: Line[];
  /** Intervals without a leader. */
  gaps: Period[];
  /** Times to label. */
  ticks: number[];
  now_ms: number;
  span_ms: number;
  /** Minimum top of the scale, so that small values look small. */
  least: number;
  format(value: number): string;
  /** Time under the cursor, shared by all charts. */
  pointed: number | null;
  point(at_ms: number | null): void;
}

export function Chart(props: Props) {
  const { title, meaning, times, lines, gaps, ticks, now_ms, span_ms, least, format, pointed, point } = props;
  const [frame, width] = useWidth();
  const most = niceCeiling(
    Math.max(...lines.flatMap((line) => line.values.map((value) => value ?? 0)), least),
  );
  const x = (at_ms: number) => width * (1 - (now_ms - at_ms) / span_ms);
  const y = (value: number) => HEIGHT - (value / most) * (HEIGHT - TOP);
  const place = pointed === null ? times.length - 1 : nearest(times, pointed);

  return (
    <figure className="chart">
      <figcaption>
        <h3>{title}</h3>
        <small>{meaning}</small>
        <dl>
          {lines.map((line) => (
            <div key={line.name} data-second={line.isSecond}>
              <dt>{line.name}</dt>
              <dd>{show(line.values[place], format)}</dd>
            </div>
          ))}
        </dl>
      </figcaption>
      <div
        ref={frame}
        className="plot"
        onPointerMove={(event) => {
          const left = event.currentTarget.getBoundingClientRect().left;
          point(now_ms - (1 - (event.clientX - left) / width) * span_ms);
        }}
        onPointerLeave={() => point(null)}
      >
        <svg width={width} height={HEIGHT + AXIS} aria-hidden="true">
          {gaps.map((gap) => (
            <rect
              key={gap.from_ms}
              className="gap"
              x={Math.max(0, x(gap.from_ms))}
              width={Math.max(2, x(gap.to_ms) - Math.max(0, x(gap.from_ms)))}
              y={TOP}
              height={HEIGHT - TOP}
            />
          ))}
          <path className="grid" d={[0, most / 2, most].map((value) => `M0 ${y(value)}H${width}`).join("")} />
          <text y={TOP - 5}>{format(most)}</text>
          {ticks.map((at_ms) => (
            <g key={at_ms} transform={`translate(${x(at_ms).toFixed(1)})`}>
              <path className="grid" d={`M0 ${TOP}V${HEIGHT + 3}`} />
              {x(at_ms) > LABEL && x(at_ms) < width - LABEL && (
                <text y={HEIGHT + AXIS - 3} textAnchor="middle">
                  {clock(at_ms, at_ms)}
                </text>
              )}
            </g>
          ))}
          {lines.map((line) => (
            <path
              key={line.name}
              className={line.isSecond ? "line second" : "line"}
              d={pathOf(times, line.values, x, y)}
            />
          ))}
          {pointed !== null && times[place] !== undefined && (
            <path className="pointer" d={`M${x(times[place])} ${TOP}V${HEIGHT}`} />
          )}
        </svg>
      </div>
    </figure>
  );
}

function show(value: number | null | undefined, format: (value: number) => string): string {
  return value === null || value === undefined ? "–" : format(value);
}

/** Build the SVG path: missing values break the line, and single points become dots. */
function pathOf(
  times: number[],
  values: (number | null)[],
  x: (at_ms: number) => number,
  y: (value: number) => number,
): string {
  let path = "";
  let before = Number.NEGATIVE_INFINITY;
  for (const [place, at_ms] of times.entries()) {
    const value = values[place];
    if (value === null || value === undefined) {
      before = Number.NEGATIVE_INFINITY;
      continue;
    }
    const isNext = at_ms - before < JOINED_MS;
    const spot = `${x(at_ms).toFixed(1)} ${y(value).toFixed(1)}`;
    path += isNext ? `L${spot}` : `M${spot}h0.1`;
    before = at_ms;
  }
  return path;
}

/** Return 1, 2 or 5 times a power of ten that no value exceeds. */
export function niceCeiling(value: number): number {
  if (value <= 1) return 1;
  const power = 10 ** Math.floor(Math.log10(value));
  return ([1, 2, 5, 10].find((factor) => factor * power >= value) ?? 10) * power;
}

function nearest(times: number[], wanted: number): number {
  let best = 0;
  for (const [place, at_ms] of times.entries()) {
    if (Math.abs(at_ms - wanted) < Math.abs((times[best] ?? 0) - wanted)) best = place;
  }
  return best;
}

function useWidth(): [React.RefObject<HTMLDivElement | null>, number] {
  const frame = useRef<HTMLDivElement>(null);
  const [width, setWidth] = useState(600);
  useEffect(() => {
    const element = frame.current;
    if (element === null) return undefined;
    const observer = new ResizeObserver(() => setWidth(element.clientWidth));
    observer.observe(element);
    return () => observer.disconnect();
  }, []);
  return [frame, width];
}
