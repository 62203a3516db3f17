// Draws the nodes as a ring. Clicking or dragging a link cuts it; clicking a node kills it.

import { Fragment, useRef, useState } from "react";

import { type Cluster, type Node, isAlive, leaderOf, memberRoleOf } from "../cluster";
import { count } from "../format";
import {
  LINE,
  NODE_RADIUS,
  type Spot,
  WIDTH,
  between,
  heightOf,
  notesAt,
  pairsOf,
  spotsOf,
} from "./ringGeometry";
import { type LinkState, type Lab, linkBetween } from "./state";
import type { Act } from "./actions";

// Dragging a link by TEAR cuts it; a movement below CLICK counts as a click.
const TEAR = 45;
const CLICK = 6;
// A node that lags by more entries than this gets a note.
const BEHIND = 50;

export function Ring({ cluster, lab, act }: { cluster: Cluster; lab: Lab; act: Act }) {
  const { nodes } = cluster;
  const spots = spotsOf(nodes.length);
  const places = nodes.map((node, place) => ({ node, spot: spots[place] ?? { x: 0, y: 0 } }));
  return (
    <svg
      className="ring"
      viewBox={`0 0 ${WIDTH} ${heightOf(spots)}`}
      role="group"
      aria-label="Nodes and links"
    >
      {pairsOf(places).map(([one, other]) => (
        <Wire
          key={`${one.node.id} ${other.node.id}`}
          ends={[one.node.id, other.node.id]}
          from={one.spot}
          to={other.spot}
          lab={lab}
          act={act}
        />
      ))}
      {places.map(({ node, spot }) => (
        <Member key={node.id} cluster={cluster} node={node} spot={spot} lab={lab} act={act} />
      ))}
    </svg>
  );
}

const LINK_LABELS: Record<LinkState, string> = {
  whole: "up",
  slow: "slow",
  cut: "cut",
  "one-way": "cut in one direction",
};

function Wire(props: { ends: [string, string]; from: Spot; to: Spot; lab: Lab; act: Act }) {
  const { ends, from, to, lab, act } = props;
  const [pulled, pull] = useState<Spot | null>(null);
  const start = useRef<Spot | null>(null);
  const wasPulled = useRef(false);
  const cable = linkBetween(lab, ...ends);
  const isCut = cable === "cut" || cable === "one-way";
  const isHeld = lab.held.some(([kind, ...names]) => kind === "cable" && ends.every((end) => names.includes(end)));
  const middle = between(from, to);
  const name = `Link between ${ends[0]} and ${ends[1]}`;
  const toggle = () => act?.({ wish: "cable", between: ends, broken: !isHeld });

  const move = (event: React.PointerEvent<SVGGElement>) => {
    if (start.current === null) return;
    const spot = spotOf(event);
    const far = Math.hypot(spot.x - start.current.x, spot.y - start.current.y);
    if (far > CLICK) wasPulled.current = true;
    if (!wasPulled.current || isCut) return;
    if (far < TEAR) return pull(spot);
    start.current = null;
    pull(null);
    toggle();
  };
  const end = () => {
    start.current = null;
    pull(null);
  };
  const bend = pulled ?? middle;
  return (
    <g
      className="cable"
      data-state={cable}
      {...(act === null
        ? { role: "img", "aria-label": `${name}: ${LINK_LABELS[cable]}` }
        : {
            role: "button",
            tabIndex: 0,
            "aria-pressed": isCut,
            "aria-label": `Cut the link between ${ends[0]} and ${ends[1]}`,
            onClick: () => {
              if (!wasPulled.current) toggle();
            },
            onKeyDown: onPress(toggle),
            onPointerDown: (event: React.PointerEvent<SVGGElement>) => {
              event.currentTarget.setPointerCapture(event.pointerId);
              start.current = spotOf(event);
              wasPulled.current = false;
            },
            onPointerMove: move,
            onPointerUp: end,
            onPointerCancel: end,
          })}
    >
      <path className="reach" d={`M${from.x} ${from.y}L${to.x} ${to.y}`} />
      {isCut ? (
        <path className="wire" d={`${half(from, to)}${half(to, from)}`} />
      ) : (
        <path className="wire" d={`M${from.x} ${from.y}Q${bend.x} ${bend.y} ${to.x} ${to.y}`} />
      )}
      {(isCut || act !== null) && <circle className="knob" cx={middle.x} cy={middle.y} r="13" />}
      {isCut ? (
        <path className="sign" d={`M${middle.x - 5} ${middle.y - 5}l10 10m0-10l-10 10`} />
      ) : (
        act !== null && <Scissors spot={middle} />
      )}
    </g>
  );
}

/** Return the path of one end of a cut link. */
function half(from: Spot, to: Spot): string {
  const end = between(from, to, 0.4);
  return `M${from.x} ${from.y}L${end.x} ${end.y}`;
}

function Scissors({ spot }: { spot: Spot }) {
  return (
    <g className="sign" transform={`translate(${spot.x} ${spot.y})`}>
      <circle cx="-4" cy="-3.5" r="2" />
      <circle cx="-4" cy="3.5" r="2" />
      <path d="M-2.3-2.3 6 4M-2.3 2.3 6-4" />
    </g>
  );
}

function Member(props: { cluster: Cluster; node: Node; spot: Spot; lab: Lab; act: Act }) {
  const { cluster, node, spot, lab, act } = props;
  const state = lab.states[node.id] ?? "starting";
  const leader = leaderOf(cluster);
  const head = cluster.verdict?.majority[0] ?? node.id;
  const isCutOff = state === "running" && ["cut", "one-way"].includes(linkBetween(lab, head, node.id));
  const isLeader = state === "running" && !isCutOff && leader?.id === node.id;
  const role = isCutOff ? "cut off" : roleOf(state, isLeader, memberRoleOf(cluster, node.id));
  const notes = notesOf(lab, node, leader);
  const kill = () =>
    act?.({ wish: "fault", kind: "kill", node: node.id, broken: !isHeld(lab, "kill", node.id) });
  const about = [node.id, role, ...notes].join(", ");
  const first = notesAt(spot, notes.length);
  return (
    <g
      className="member"
      data-state={isLeader ? "leader" : isCutOff ? "cut" : state}
      {...(act === null
        ? { role: "img", "aria-label": about }
        : {
            role: "button",
            tabIndex: 0,
            "aria-pressed": state === "down",
            "aria-label": `Kill ${about}`,
            onClick: kill,
            onKeyDown: onPress(kill),
          })}
    >
      <circle cx={spot.x} cy={spot.y} r={NODE_RADIUS} />
      <text className="name" x={spot.x} y={spot.y}>
        {node.id}
      </text>{" "}
      <text className="role" x={spot.x} y={spot.y + 17}>
        {role}
      </text>
      {notes.map((note, place) => (
        <Fragment key={note}>
          {" "}
          <text className="note" x={spot.x} y={first + LINE * place}>
            {note}
          </text>
        </Fragment>
      ))}
    </g>
  );
}

function roleOf(state: string, isLeader: boolean, memberRole: string): string {
  if (state === "running" && memberRole !== "voter") return memberRole;
  if (state === "running") return isLeader ? "leader" : "follower";
  return state === "down" ? "killed" : state;
}

/** Return the notes shown beside a node, omitting numbers that change constantly. */
function notesOf(lab: Lab, node: Node, leader: Node | null): string[] {
  const notes = node.known ? [`term ${count(node.term)}`] : [];
  const isBehind = leader !== null && leader.commit_index - node.last_index > BEHIND;
  if (node.known && isBehind) notes.push(`has entries up to ${count(node.last_index)}`);
  const faults = [
    lab.full.includes(node.id) && (node.disk_full && isAlive(node) ? "disk full, refusing entries" : "disk full"),
    lab.wrong.includes(node.id) && "clock wrong",
  ].filter((one) => one !== false);
  if (faults.length > 0) notes.push(faults.join(", "));
  return notes;
}

export function isHeld(lab: Lab, kind: string, node: string): boolean {
  return lab.held.some(([held, name]) => held === kind && name === node);
}

/** Make an SVG element respond to Enter and Space like a button. */
function onPress(act: () => void) {
  return (event: React.KeyboardEvent) => {
    if (event.key !== "Enter" && event.key !== " ") return;
    event.preventDefault();
    act();
  };
}

function spotOf(event: React.PointerEvent<SVGGElement>): Spot {
  const frame = event.currentTarget.ownerSVGElement?.getBoundingClientRect();
  if (frame === undefined) return { x: 0, y: 0 };
  const scale = WIDTH / frame.width;
  return { x: (event.clientX - frame.left) * scale, y: (event.clientY - frame.top) * scale };
}
