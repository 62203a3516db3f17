// The keys scanned so far, as a tree.

import { useEffect, useMemo, useRef, useState } from "react";

import { count, plural } from "../format";
import type { Channel } from "./channel";
import { type Binary, bytesOf, nameOf } from "./text";
import { type Row, groupsAround, rowsOf } from "./tree";
import { KEYS_MAX, type Keys, useKeys } from "./useKeys";
import { useTypes } from "./useTypes";

const ROWS = 200;

interface Props {
  channel: Channel;
  /** Total number of keys, from the live feed. */
  total: number;
  chosen: Binary | null;
  choose(key: Binary): void;
}

export function KeyTree({ channel, total, chosen, choose }: Props) {
  const [search, setSearch] = useState("");
  const keys = useKeys(channel, search, total);
  return (
    <>
      <input
        type="search"
        aria-label="Search for keys"
        placeholder="Search: user or user:*"
        autoCapitalize="off"
        spellCheck={false}
        value={search}
        onChange={(event) => setSearch(event.target.value)}
      />
      <Incomplete keys={keys} isSearch={search !== ""} />
      <Tree key={search} channel={channel} root={keys.root} chosen={chosen} choose={choose} isAll={keys.isAll} />
      <div className="progress">
        <p className="legend" role="status">
          {keys.problem || <Progress keys={keys} isSearch={search !== ""} />}
        </p>
        {keys.looked > 0 && (
          <button type="button" onClick={keys.isLooking && !keys.isAll ? keys.stop : keys.refresh}>
            {keys.isLooking && !keys.isAll ? "Stop" : "Refresh"}
          </button>
        )}
      </div>
      {keys.absent.map((name) => (
        <button key={name} type="button" onClick={() => choose(name)}>
          Open {nameOf(bytesOf(name))} <small>to create it, or to see its history</small>
        </button>
      ))}
    </>
  );
}

/** Says, above the tree, that the scan has stopped before its end. */
function Incomplete({ keys, isSearch }: { keys: Keys; isSearch: boolean }) {
  if (keys.isAll || keys.isLooking || keys.looked === 0) return null;
  const isAtLimit = keys.root.count >= KEYS_MAX;
  return (
    <div className="partial">
      <p>
        <b>Only a sample.</b> {isSearch ? "More keys may match." : "Keys and whole groups may be missing."}{" "}
        {isAtLimit && "The page cannot list more; search to narrow the list."}
      </p>
      {!isAtLimit && (
        <button type="button" onClick={keys.more}>
          {keys.total <= KEYS_MAX ? "List all" : `List up to ${count(KEYS_MAX)}`}
        </button>
      )}
    </div>
  );
}

function Progress({ keys, isSearch }: { keys: Keys; isSearch: boolean }) {
  const found = keys.root.count;
  if (keys.looked === 0) return "Loading …";
  if (keys.isAll) {
    if (found === 0) return isSearch ? "No key matches." : "There are no keys.";
    return isSearch ? `${plural(found, "key")} found.` : `${plural(found, "key")} in total.`;
  }
  const looked = `${count(Math.min(isSearch ? keys.looked : found, keys.total))} of ${plural(keys.total, "key")}`;
  if (isSearch) return `${plural(found, "key")} found in ${looked}${keys.isLooking ? " …" : "."}`;
  return `${looked} listed${keys.isLooking ? " …" : "."}`;
}

interface TreeProps {
  channel: Channel;
  root: Keys["root"];
  chosen: Binary | null;
  choose(key: Binary): void;
  /** Whether the numbers of keys are final. */
  isAll: boolean;
}

function Tree({ channel, root, chosen, choose, isAll }: TreeProps) {
  const [open, setOpen] = useState<ReadonlySet<Binary>>(new Set());
  const [wanted, setWanted] = useState<ReadonlyMap<Binary, number>>(new Map());
  const [current, setCurrent] = useState("");
  useEffect(() => {
    if (chosen === null) return;
    setOpen((before) => new Set([...before, ...groupsAround(chosen)]));
    setCurrent(`key ${chosen}`);
  }, [chosen]);
  const list = useRef<HTMLDivElement>(null);
  const isMoving = useRef(false);
  // A scan adds keys to the same root.
  const rows = useMemo(() => rowsOf(root, open, ROWS, wanted), [root, root.count, open, wanted]);
  const names = rows.filter((row) => row.kind === "key").map((row) => row.path);
  const types = useTypes(channel, names, root);
  const place = Math.max(
    0,
    rows.findIndex((row) => idOf(row) === current),
  );

  useEffect(() => {
    if (!isMoving.current) return;
    isMoving.current = false;
    list.current?.querySelector<HTMLElement>("[tabindex='0']")?.focus();
  });

  const toggle = (row: Row) => {
    const next = new Set(open);
    if (!next.delete(row.path)) next.add(row.path);
    setOpen(next);
  };
  const act = (row: Row) => {
    setCurrent(idOf(row));
    if (row.kind === "key") choose(row.path);
    else if (row.kind === "group") toggle(row);
    else setWanted(new Map(wanted).set(row.path, (wanted.get(row.path) ?? ROWS) + 5 * ROWS));
  };
  const go = (to: number) => {
    const row = rows[Math.max(0, Math.min(rows.length - 1, to))];
    if (row === undefined) return;
    isMoving.current = true;
    setCurrent(idOf(row));
  };
  const press = (event: React.KeyboardEvent) => {
    const row = rows[place];
    if (row === undefined) return;
    if (event.key === "ArrowDown") go(place + 1);
    else if (event.key === "ArrowUp") go(place - 1);
    else if (event.key === "Home") go(0);
    else if (event.key === "End") go(rows.length - 1);
    else if (event.key === "Enter" || event.key === " ") act(row);
    else if (event.key === "ArrowRight" && row.kind === "group") {
      if (row.isOpen) go(place + 1);
      else toggle(row);
    } else if (event.key === "ArrowLeft") {
      if (row.isOpen) toggle(row);
      else go(rows.findLastIndex((one, at) => at < place && one.level < row.level));
    } else return;
    event.preventDefault();
  };
  if (rows.length === 0) return null;
  return (
    <div className="tree" role="tree" aria-labelledby="keys" ref={list} onKeyDown={press}>
      {rows.map((row, at) => (
        <div
          key={idOf(row)}
          role="treeitem"
          data-kind={row.kind}
          aria-level={row.level}
          aria-expanded={row.kind === "group" ? row.isOpen : undefined}
          aria-selected={row.kind === "key" && row.path === chosen}
          tabIndex={at === place ? 0 : -1}
          style={{ "--level": row.level } as React.CSSProperties}
          onFocus={() => setCurrent(idOf(row))}
          onClick={() => act(row)}
        >
          <Label row={row} type={types.get(row.path)} isAll={isAll} />
        </div>
      ))}
    </div>
  );
}

function Label({ row, type, isAll }: { row: Row; type: string | undefined; isAll: boolean }) {
  if (row.kind === "more") return <span>Show more ({count(row.count)} remaining)</span>;
  const name = nameOf(bytesOf(row.name));
  return (
    <>
      <span title={name.length > 60 ? name : undefined}>{name}</span>
      {row.kind === "key" && type && <small className="type">{type === "none" ? "deleted" : type}</small>}
      {row.kind === "group" && (
        <small>
          {count(row.count)}
          {!isAll && "+"}
        </small>
      )}
    </>
  );
}

function idOf(row: Row): string {
  return `${row.kind} ${row.path}`;
}
