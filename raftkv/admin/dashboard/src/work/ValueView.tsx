// A key's value: the text of a string or document, or a table of a collection's items.

import { useState } from "react";

import { bytes, count } from "../format";
import { type Channel, Failure } from "./channel";
import { type Plan, describeFailure } from "./Confirm";
import { Editor } from "./Editor";
import { change } from "./edit";
import { type Item, type Kind, READ_BYTES_MAX, STRING_BYTES_MAX, TYPES, contentOf, removalOf } from "./dataTypes";
import type { Value } from "./read";
import {
  type Binary,
  binaryOf,
  bytesOf,
  dump,
  indented,
  isEditable,
  printableJson,
  readable,
  show,
  truncated,
} from "./text";

// Maximum bytes shown of a binary string.
const DUMP_BYTES_MAX = 4096;
// Maximum bytes shown of one item.
const CELL_BYTES_MAX = 500;

interface Props {
  channel: Channel;
  name: Binary;
  value: Value;
  /** Whether the key does not exist. */
  isGone: boolean;
  more(): void;
  plan(plan: Plan): void;
  /** Called when editing starts or ends, so that a draft survives the key's deletion. */
  edited(isEdited: boolean): void;
  /** Chooses the type of a key that does not exist yet. */
  create(kind: Kind): void;
  /** Actions on the whole key. */
  children: React.ReactNode;
}

export function ValueView(props: Props) {
  return TYPES[props.value.kind].text ? <Text {...props} /> : <Table {...props} />;
}

function Text({ channel, name, value, isGone, edited, create, children }: Props) {
  const [isEdited, setEdited] = useState(false);
  const edit = (isBegun: boolean) => {
    setEdited(isBegun);
    edited(isBegun);
  };
  const begin = (kind: Kind) => {
    create(kind);
    edit(true);
  };
  const { isJson } = TYPES[value.kind];
  const text = isJson ? printableJson(value.text) : readable(value.text);
  const isWhole = value.text.length === value.length;
  const pretty = text !== null && isWhole ? indented(text) : null;
  const [isRaw, setRaw] = useState(false);
  if (isEdited) {
    const whole = { name: new Uint8Array(), values: isGone ? [] : [value.text] };
    const part = contentOf(value.kind, bytesOf(name), whole);
    return part && <Editor channel={channel} part={part} close={() => edit(false)} />;
  }
  if (isGone) {
    return (
      <>
        <p className="nothing">There is no such key. It appears here once it is created.</p>
        <div className="actions">
          <button type="button" onClick={() => begin("string")}>
            Create as a string
          </button>
          <button type="button" onClick={() => begin("ReJSON-RL")}>
            Create as JSON
          </button>
        </div>
      </>
    );
  }
  if (isJson && value.length > READ_BYTES_MAX) {
    return (
      <>
        <p className="legend">
          The document is too large to show. In the console, JSON.OBJKEYS lists the names in an
          object, and JSON.GET with a path reads a part.
        </p>
        <div className="actions">{children}</div>
      </>
    );
  }
  const mayEdit = isWhole && (isJson || isEditable(value.text));
  // A long text may have been truncated inside a UTF-8 character.
  const beginning =
    text ?? (isWhole ? null : readable(truncated(value.text, value.text.length - 1)));
  const isText = beginning !== null;
  return (
    <>
      <pre className="value" tabIndex={0} aria-label="Value" data-binary={!isText}>
        {isText
          ? (pretty !== null && !isRaw ? pretty : beginning) || "(empty)"
          : dump(value.text.subarray(0, DUMP_BYTES_MAX))}
      </pre>
      {!mayEdit && (
        <p className="legend">
          {!isText && "The value is binary. "}
          {isText && isWhole && "The value has mixed line endings. "}
          {(!isWhole || value.length > DUMP_BYTES_MAX) &&
            `Showing the first ${bytes(isText ? value.text.length : Math.min(DUMP_BYTES_MAX, value.length))}. `}
          Use the console to change it.
        </p>
      )}
      <div className="actions">
        {mayEdit && (
          <button type="button" onClick={() => edit(true)}>
            Edit
          </button>
        )}
        {pretty !== null && (
          <button type="button" aria-pressed={!isRaw} onClick={() => setRaw(!isRaw)}>
            Formatted
          </button>
        )}
        {children}
      </div>
    </>
  );
}

function Table({ channel, name, value, more, plan, edited: inform, children }: Props) {
  const [edited, setEdited] = useState<Binary | null>(null);
  const edit = (item: Binary | null) => {
    setEdited(item);
    inform(item !== null);
  };
  const { kind, length } = value;
  // Keep the row being edited, even if the item was deleted.
  const isLost = edited !== null && !value.items.some((item) => binaryOf(item.name) === edited);
  const items = isLost ? [...value.items, { name: bytesOf(edited), values: [] }] : value.items;
  const { columns = [] } = TYPES[kind];
  const [one, many] = TYPES[kind].nouns;
  const key = bytesOf(name);
  return (
    <>
      <div className="scroll items" tabIndex={0} role="region" aria-label={`The ${many}`}>
        <table>
          <thead>
            <tr>
              {columns.map((column) => (
                <th key={column} scope="col">
                  {column}
                </th>
              ))}
              <th scope="col">
                <span className="hidden">Actions</span>
              </th>
            </tr>
          </thead>
          <tbody>
            {items.map((item) => {
              const id = binaryOf(item.name);
              const part = contentOf(kind, key, item);
              const mayEdit =
                part?.seen && part.seen.length <= STRING_BYTES_MAX && isEditable(part.seen);
              const label = show(item.name) || "(empty)";
              return (
                <tr key={id}>
                  <th scope="row">{label}</th>
                  {columns.length > 1 && (
                    <td>
                      {edited === id && part !== null ? (
                        <Editor channel={channel} part={part} close={() => edit(null)} />
                      ) : (
                        <Content kind={kind} item={item} />
                      )}
                    </td>
                  )}
                  <td className="tools">
                    {mayEdit && edited !== id && (
                      <button type="button" aria-label={`Edit: ${label}`} onClick={() => edit(id)}>
                        Edit
                      </button>
                    )}
                    {edited !== id && (
                      <button
                        type="button"
                        aria-label={`Remove: ${label}`}
                        onClick={() => plan(removal(channel, value, key, item))}
                      >
                        Remove
                      </button>
                    )}
                  </td>
                </tr>
              );
            })}
          </tbody>
        </table>
      </div>
      {items.length < length && (
        <p className="legend">
          {count(items.length)} of {count(length)} {many}.{" "}
          <button type="button" onClick={more}>
            Show more
          </button>
        </p>
      )}
      <div className="actions">
        <Addition channel={channel} value={value} keyName={key} noun={one} />
        {children}
      </div>
    </>
  );
}

function Content({ kind, item }: { kind: Value["kind"]; item: Item }) {
  if (kind !== "stream") return <Part bytes={item.values[0]} />;
  const pairs = item.values.filter((_, place) => place % 2 === 0);
  return (
    <dl className="fields">
      {pairs.map((field, place) => (
        <div key={place}>
          <dt>{show(field)}</dt>
          <dd>
            <Part bytes={item.values[2 * place + 1]} />
          </dd>
        </div>
      ))}
    </dl>
  );
}

function Part({ bytes: content = new Uint8Array() }: { bytes?: Uint8Array }) {
  if (content.length <= CELL_BYTES_MAX) return <>{show(content) || <small>(empty)</small>}</>;
  return (
    <>
      {show(truncated(content, CELL_BYTES_MAX))}{" "}
      <small>… {bytes(content.length)} in total</small>
    </>
  );
}

function removal(channel: Channel, value: Value, key: Uint8Array, item: Item): Plan {
  const [one] = TYPES[value.kind].nouns;
  const isLast = value.length === 1 && value.kind !== "stream";
  const which = value.kind === "list" ? `at position ${show(item.name)}` : show(item.name);
  return {
    title: `Remove the ${one} ${which}?`,
    meaning: isLast
      ? `It is the last one, so the key ${show(key)} is deleted too.`
      : `It is removed from ${show(key)} immediately.`,
    action: "Remove",
    isDestructive: true,
    done: "Removed",
    run: async () => {
      const outcome = await change(channel, removalOf(value.kind, key, item));
      if (outcome.kind === "done") return;
      const now = outcome.theirs === null ? "it was already removed" : "another client has just changed it";
      throw new Failure("refused", now);
    },
  };
}

function Addition(props: { channel: Channel; value: Value; keyName: Uint8Array; noun: string }) {
  const { channel, value, keyName, noun } = props;
  const [isOpen, setOpen] = useState(false);
  const [name, setName] = useState("");
  const [content, setContent] = useState("");
  const [problem, setProblem] = useState("");
  const { kind } = value;
  const labels: string[] = kind === "stream" ? ["Field", "Value"] : (TYPES[kind].columns ?? []);
  if (!isOpen) {
    return (
      <button type="button" onClick={() => setOpen(true)}>
        Add {noun === "element" || noun === "entry" ? "an" : "a"} {noun}
      </button>
    );
  }
  const add = async () => {
    try {
      const reply = await channel.ask(...(TYPES[kind].add?.(keyName, name, content) ?? []));
      if (reply.kind === "integer" && reply.value === 0n) {
        setProblem(`Failed: that ${noun} already exists.`);
        return;
      }
      setName("");
      setContent("");
      setProblem("");
    } catch (error) {
      setProblem(describeFailure(error));
    }
  };
  return (
    <form
      className="addition"
      onSubmit={(event) => {
        event.preventDefault();
        void add();
      }}
    >
      {kind !== "list" && (
        <label>
          {labels[0]}
          <input autoFocus value={name} onChange={(event) => setName(event.target.value)} />
        </label>
      )}
      {labels.length > 1 && (
        <label>
          {labels[1]}
          <input value={content} onChange={(event) => setContent(event.target.value)} />
        </label>
      )}
      <button type="submit" className="main">
        Add
      </button>
      <button type="button" onClick={() => setOpen(false)}>
        Close
      </button>
      <p role="alert" className="refusal">
        {problem}
      </p>
    </form>
  );
}
