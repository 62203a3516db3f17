// Every write that the page offers for a key: what it says, what it requires, and what it sends. Pure.

import { count, plural } from "../format";
import { type Item, type Kind, TYPES, labelOf } from "./dataTypes";
import { type Conflict, type Go, type Input, type Now, type Question, type Step, TRANSACTION_MAX, checked } from "./edit";
import type { Found, Past } from "./read";
import type { Argument } from "./resp";
import { isSame, itemsOf, nameOf, numberOf, rawOf } from "./text";

/** A write that waits for the user's consent. It holds what the user saw, and never changes. */
export interface Write {
  title: string;
  meaning?: string;
  /** The content that the write is about. */
  shown?: Uint8Array;
  /** Label of the field for an item's name. */
  name?: string;
  /** The field for the new content. */
  content?: { label: string; stored: Uint8Array; isJson?: boolean; isLong?: boolean };
  step: Step;
  isDestructive?: boolean;
  done: string;
}

const EMPTY = new Uint8Array();
const GONE = "The key has been deleted or has expired.";
const CHANGED = "The key has changed since this dialog opened.";
const UNKEPT = `${CHANGED} The history may not keep its new value.`;

/** Create a string or a document. */
export function creation(key: Uint8Array, kind: Kind): Write {
  const write = editing(key, { kind, endsAt_ms: null }, { name: EMPTY, values: [] });
  return { ...write, title: `Create ${nameOf(key)}`, done: "Created" };
}

/** Change a text, as an item without a name, or the content of an item. */
export function edit(key: Uint8Array, found: Found, item: Item = { name: EMPTY, values: [found.value.text] }): Write {
  const { kind } = found.value;
  const write = editing(key, { kind, endsAt_ms: former(found) }, item);
  if (kind !== "list") return write;
  return { ...write, step: atElement(key, found, item, "Save", (place) => ({ commands: ({ content }) => [["LSET", key, place, content]] })) };
}

function editing(key: Uint8Array, { kind, endsAt_ms }: { kind: Kind; endsAt_ms: Question["endsAt_ms"] }, item: Item): Write {
  const { edit: how, text, isJson } = TYPES[kind];
  if (!how) throw new Error(`a ${kind} has no content to edit`);
  const { name, values: [stored = null] } = item;
  const over = (action: string, seen: Uint8Array | null, isMissing: boolean): Step => ({
    action,
    reads: [how.read(key, name), ...(kind === "hash" ? [["HPTTL", key, "FIELDS", 1, name]] : [])],
    questions: [
      ...(isMissing ? [{ of: "key", endsAt_ms } as const] : []),
      ...(seen === null && kind === "hash" ? [{ of: "field", endsAt_ms: item.endsAt_ms } as const] : []),
    ],
    decide: (now) => {
      if (now.kind !== kind && now.kind !== "none") return otherType(now);
      const theirs = contentOf(now);
      if (theirs !== null && !isSame(theirs, seen)) {
        return { reason: "Another client changed this value.", theirs, instead: over("Replace theirs with mine", theirs, false) };
      }
      const isGone = now.kind === "none";
      if (theirs === null && (seen !== null || isGone !== isMissing)) {
        const reason = isGone ? GONE : `The ${TYPES[kind].nouns[0]} has been removed or has expired.`;
        return { reason, instead: over("Recreate with mine", null, isGone) };
      }
      // HSET would remove the field's TTL. The field may expire before the write, hence FXX.
      if (kind === "hash" && theirs !== null && numberOf(itemsOf(now.replies[1])[0]) !== -1) {
        const commands = ({ content }: Input) => [["HSETEX", key, "FXX", "KEEPTTL", "FIELDS", 1, name, content]];
        return { commands, ifZero: "the field has just expired" };
      }
      return { commands: (input) => [how.write(key, name, input.content), ...expiries(key, input, name)] };
    },
  });
  return {
    title: `Edit ${text ? "" : `${itemOf(kind, item)} of `}${nameOf(key)}`,
    content: { label: `New content of ${how.title}`, stored: stored ?? EMPTY, isJson, isLong: text !== undefined },
    step: over("Save", stored, stored === null),
    done: "Saved",
  };
}

export function removal(key: Uint8Array, found: Found, item: Item): Write {
  const { kind, length } = found.value;
  const { edit: how, remove, nouns } = TYPES[kind];
  const gone = `The ${nouns[0]} has already been removed.`;
  const go: Go = { commands: () => remove?.(key, item.name) ?? [], ifZero: gone.slice(0, -1) };
  const over = (action: string, seen: Uint8Array | null): Step => ({
    action,
    reads: how ? [how.read(key, item.name)] : [],
    isBlind: !how,
    decide: (now) => {
      if (now.kind !== kind) return otherType(now);
      const theirs = how ? contentOf(now) : seen;
      if (isSame(theirs, seen)) return go;
      if (theirs === null) return { reason: gone };
      return { reason: "Another client changed this value.", theirs, instead: over("Remove anyway", theirs) };
    },
  });
  // An id names an entry only within one stream, and another stream may have taken the key.
  const ofEntry: Step = {
    action: "Remove",
    reads: [["XRANGE", key, item.name, item.name]],
    isBlind: true,
    decide: (now) => {
      if (now.kind !== kind) return otherType(now);
      const [entry] = itemsOf(checked(now.replies[0]));
      if (!entry) return { reason: gone };
      const theirs = itemsOf(itemsOf(entry)[1]).map(rawOf);
      const isSeen = theirs.length === item.values.length && item.values.every((one, place) => isSame(one, theirs[place] ?? null));
      return isSeen ? go : { reason: "Another entry now has this id." };
    },
  };
  const seen = how ? item.values[0] : undefined;
  const write = { title: `Remove ${itemOf(kind, item)} from ${nameOf(key)}`, shown: seen, isDestructive: true, done: "Removed" };
  if (kind === "stream") return { ...write, step: ofEntry };
  const step = kind === "list" ? elementRemoval(key, found, item) : over("Remove", seen ?? null);
  if (length === 1) return { ...write, step, meaning: "It is the last one, so the key is deleted too." };
  return { ...write, step: unlessLast(key, kind, step) };
}

/** Ask again before a removal that would delete the key. */
function unlessLast(key: Uint8Array, kind: Kind, step: Step): Step {
  const instead = { ...step, action: "Remove it and the key" };
  return {
    ...step,
    reads: [...(step.reads ?? []), [...TYPES[kind].length, key]],
    decide: (now, input) => {
      const decision = onward(step.decide(now, input), (next) => unlessLast(key, kind, next));
      if ("reason" in decision || numberOf(checked(now.replies.at(-1))) > 1) return decision;
      return { reason: "It is now the last one, so the key would be deleted too.", instead };
    },
  };
}

/** LREM works at `maxmemory` too, but it reaches only the first and the last of equal elements. */
function elementRemoval(key: Uint8Array, found: Found, item: Item): Step {
  const [seen = EMPTY] = item.values;
  return atElement(key, found, item, "Remove", (place, [first, last]) => {
    if (place === first || place === last) return { commands: () => [["LREM", key, place === first ? 1 : -1, seen]] };
    return {
      commands: () => TYPES.list.remove?.(key, place) ?? [],
      ifFull: "the memory is full, and removing an element between equal ones needs some. Delete something else first",
    };
  });
}

/**
 * A position names an element only while the list is unchanged. Later, only its content can.
 * `go` gets the position, and those of the first and the last element with this content.
 */
function atElement(
  key: Uint8Array,
  found: Found,
  { name, values: [seen = EMPTY] }: Item,
  action: string,
  go: (place: number, outermost: (number | undefined)[]) => Go,
): Step {
  const { items, length } = found.value;
  // If only a part of the list is loaded, only a search of the unchanged list can establish this.
  let wasUnique = items.length === length && items.filter((one) => isSame(one.values[0] ?? null, seen)).length === 1;
  const reads = [
    ["LPOS", key, seen, "COUNT", 2],
    ["LPOS", key, seen, "RANK", -1, "COUNT", 1],
    ["KV", "REVISIONS", key],
  ];
  const find = (now: Now): Conflict | Go => {
    if (now.kind !== "list") return otherType(now);
    const places = itemsOf(checked(now.replies[0])).map(numberOf);
    const [place] = places;
    if (place === undefined) return { reason: "The list no longer has this element." };
    if (places.length > 1 || !wasUnique) return { reason: "The list has changed, and this element cannot be told from an equal one." };
    return go(place, places);
  };
  return {
    action,
    reads,
    decide: (now) => {
      if (now.revision === found.revision) {
        const [firsts = [], lasts = [], after = []] = now.replies.map((reply) => itemsOf(reply).map(numberOf));
        wasUnique ||= firsts.length === 1 && after[0] === found.revision;
        return go(Number(nameOf(name)), [firsts[0], lasts[0]]);
      }
      const decision = find(now);
      if ("reason" in decision) return decision;
      const reason = "The list has changed, so the element may have moved. Exactly one element has its content.";
      return { reason, instead: { action: `${action} that element`, reads, decide: find } };
    },
  };
}

export function addition(key: Uint8Array, found: Found): Write {
  const { kind } = found.value;
  const { add, nouns, columns = [] } = TYPES[kind];
  const [name, label] = kind === "stream" ? ["Field", "Value"] : columns;
  const go: Go = {
    commands: (input) => [add?.(key, input.name, input.content) ?? [], ...expiries(key, input)],
    ifZero: `that ${nouns[0]} already exists`,
  };
  const recreate: Step = {
    action: "Recreate the key",
    questions: [{ of: "key", endsAt_ms: former(found) }],
    decide: (now) => (now.kind === "none" ? go : { reason: "The key exists again." }),
  };
  const decide = (now: Now) => {
    if (now.kind === "none") return { reason: GONE, instead: recreate };
    return now.kind === kind ? go : otherType(now);
  };
  return {
    title: `Add ${anItem(kind)} to ${nameOf(key)}`,
    name: kind === "list" ? undefined : name,
    content: label === undefined ? undefined : { label, stored: EMPTY },
    step: { action: "Add", isBlind: true, decide },
    done: "Added",
  };
}

/** `mayRead`: whether the user may watch the key and read its revisions, as History does. */
export function deletion(key: Uint8Array, found: Found, mayRead = true): Write {
  const { kind, length } = found.value;
  const go = { commands: () => [["DEL", key]] };
  const lost = whyLost(found, mayRead);
  const what = kind === "stream" ? "its entries, but not its consumer groups," : "it";
  const wayBack = lost ? `You cannot restore it afterwards, because ${lost}.` : `You can restore ${what} from History until newer writes displace it.`;
  return {
    title: `Delete ${nameOf(key)}`,
    meaning: `The key and its ${plural(length, ...TYPES[kind].nouns)} will be deleted. ${wayBack}`,
    step: whole(found, { action: "Delete", decide: (now) => (now.kind === "none" ? { reason: GONE } : go) }, UNKEPT),
    isDestructive: true,
    done: "Deleted",
  };
}

/** Why a value could not be restored once it is deleted or replaced; empty if it could. */
function whyLost({ value: { kind, length, items }, size, historyBytes }: Found, mayRead: boolean): string {
  const most = TRANSACTION_MAX;
  const width = Math.max(0, ...items.slice(0, 1000).map((one) => one.values.length));
  const words = TYPES[kind].text ? 1 : length * (kind === "stream" ? 4 + width : TYPES[kind].isPaired ? 2 : 1);
  if (historyBytes === null || !mayRead) return "your user may not read the history";
  if (size > historyBytes) return "it does not fit into the history";
  if (size > most.bytes || words > most.words - 10 || (kind === "stream" && length > most.commands - 10)) {
    return "it is too large for one request";
  }
  return kind === "stream" && length === 0 ? "the history shows only a stream's entries" : "";
}

export function expiry(key: Uint8Array, found: Found): Write {
  const commands = (input: Input) => (input.ttl_ms.key === null ? [["PERSIST", key]] : expiries(key, input));
  const questions: Question[] = [{ of: "key", endsAt_ms: null, isNew: true }];
  const detach: Step = {
    action: "Set without the lease",
    questions,
    decide: (now) => (now.kind === "none" ? { reason: GONE } : { commands: (input) => [["KV", "LEASE", "DETACH", key], ...commands(input)] }),
  };
  const decide = ({ kind, replies: [lease] }: Now, input?: Input): Conflict | Go => {
    if (kind === "none") return { reason: GONE };
    if (lease?.kind === "map" && input?.ttl_ms.key === null) return { reason: "The key would still expire with its lease.", instead: detach };
    return { commands };
  };
  return {
    title: `Set the TTL of ${nameOf(key)}`,
    step: whole(found, { action: "Set", questions, reads: [["KV", "LEASED", key]], decide }),
    done: "Set the TTL",
  };
}

/** Why a past value cannot replace a key of some type; empty if it can. */
export function whyNotRestored(past: Past, kind: Kind | "none"): string {
  if (kind === "stream") return "Restoring would delete the stream's consumer groups. Delete the key first.";
  return past.kind === "stream" && itemsOf(past.value).length === 0 ? "A stream without entries cannot be restored." : "";
}

export function restoration(key: Uint8Array, found: Found | null, past: Past, shown: Uint8Array): Write {
  const { kind, value } = past;
  const fields = kind === "hash" ? itemsOf(value).filter((_, place) => place % 2 === 0).map(rawOf) : [];
  const onto = (action: string, isMissing: boolean, mayDetach = false): Step => ({
    action,
    questions: isMissing ? [{ of: "key", endsAt_ms: former(past) }] : [],
    reads: isMissing
      ? []
      : [["PEXPIRETIME", key], ["KV", "LEASED", key], ...(kind === "hash" ? [["HPEXPIRETIME", key, "FIELDS", fields.length, ...fields]] : [])],
    decide: (now) => {
      const reason = whyNotRestored(past, now.kind);
      if (reason) return { reason };
      if (isMissing !== (now.kind === "none")) {
        return { reason: isMissing ? "The key exists again." : GONE, instead: blind(onto("Restore anyway", !isMissing)) };
      }
      const writes = TYPES[kind].restore(key, value);
      // These keep the key, with its TTL and its lease.
      if (isMissing || kind === "string" || (kind === "ReJSON-RL" && now.kind === kind)) {
        return { commands: (input) => [...writes, ...expiries(key, input)] };
      }
      const [deadline, lease, deadlines] = now.replies;
      if (lease?.kind === "map" && !mayDetach) {
        const instead = onto("Restore without the lease", false, true);
        return { reason: "The key has a lease, which the restored key would lose.", instead };
      }
      const at_ms = numberOf(checked(deadline));
      const kept = itemsOf(now.kind === "hash" ? checked(deadlines) : undefined).flatMap((one, place) =>
        numberOf(one) > 0 ? [["HPEXPIREAT", key, numberOf(one), "FIELDS", 1, fields[place] ?? EMPTY]] : [],
      );
      return { commands: () => [["DEL", key], ...writes, ...kept, ...(at_ms > 0 ? [["PEXPIREAT", key, at_ms]] : [])] };
    },
  });
  const lost = found && whyLost(found, true);
  const meaning = [
    `The key gets its value of revision ${count(past.revision)}.`,
    found && !lost && "It keeps its TTL, and its current value goes into the history.",
    lost && `It keeps its TTL. You cannot restore its current value afterwards, because ${lost}.`,
    kind === "hash" && "The history has no TTLs of fields, so a field that is missing now gets none.",
    kind === "stream" && "Consumer groups are not restored.",
  ];
  return {
    title: `Restore ${nameOf(key)}`,
    meaning: meaning.filter(Boolean).join(" "),
    shown,
    step: found ? whole(found, onto("Restore", false), UNKEPT) : onto("Restore", true),
    isDestructive: Boolean(lost),
    done: "Restored",
  };
}

/** Require the revision that the user saw. A key that never rests needs a way to waive that. */
function whole(found: Found, step: Step, reason = CHANGED): Step {
  const instead = { ...blind(step), action: `${step.action} anyway` };
  return {
    ...step,
    decide: (now, input) => {
      if (now.revision !== found.revision && now.kind !== "none") return { reason, instead };
      return onward(step.decide(now, input), (next) => (next.isBlind ? next : whole(found, next, reason)));
    },
  };
}

/** Let a step, and those that it offers, apply to whatever the key holds. */
function blind(step: Step): Step {
  return { ...step, isBlind: true, decide: (now, input) => onward(step.decide(now, input), blind) };
}

/** Apply a step's condition also to the step that it offers. */
function onward(decision: Conflict | Go, wrap: (step: Step) => Step): Conflict | Go {
  return "reason" in decision && decision.instead ? { ...decision, instead: wrap(decision.instead) } : decision;
}

/** A vanished key that was seen without a TTL may have had a lease, or got a TTL since. */
function former({ endsAt_ms }: Found | Past): number | undefined {
  return endsAt_ms ?? undefined;
}

/** Return the commands that set the TTLs which the user has chosen. */
function expiries(key: Uint8Array, { ttl_ms }: Input, field: Uint8Array = EMPTY): Argument[][] {
  return [
    ...(ttl_ms.field ? [["HPEXPIRE", key, ttl_ms.field, "FIELDS", 1, field]] : []),
    ...(ttl_ms.key ? [["PEXPIRE", key, ttl_ms.key]] : []),
  ];
}

function otherType({ kind }: Now): Conflict {
  return { reason: kind === "none" ? GONE : `The key now has another type: ${labelOf(kind)}.` };
}

function contentOf({ replies: [reply] }: Now): Uint8Array | null {
  return reply?.kind === "null" ? null : rawOf(checked(reply));
}

function itemOf(kind: Kind, { name }: Item): string {
  return `the ${TYPES[kind].nouns[0]} ${kind === "list" ? "at position " : ""}${nameOf(name)}`;
}

/** `a field`, `an entry`. */
export function anItem(kind: Kind): string {
  const [noun] = TYPES[kind].nouns;
  return `${noun.startsWith("e") ? "an" : "a"} ${noun}`;
}
