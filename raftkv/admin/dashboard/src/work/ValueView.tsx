// A key's value: the text of a string or document, or a table of a collection's items.

import { useState } from "react";

import { bytes, count } from "../format";
import { type Item, READ_BYTES_MAX, STRING_BYTES_MAX, TYPES } from "./dataTypes";
import { Countdown } from "./Expiry";
import type { Found, Value } from "./read";
import { binaryOf, dump, indented, isEditable, nameOf, printableJson, readable, show, truncated } from "./text";
import { type Write, addition, anItem, edit, removal } from "./writes";

// Maximum bytes shown of a binary string.
const DUMP_BYTES_MAX = 4096;
// Maximum bytes shown of one item.
const CELL_BYTES_MAX = 500;

interface Props {
  keyName: Uint8Array;
  found: Found;
  more(): void;
  offer(write: Write): void;
  /** Actions on the whole key. */
  children: React.ReactNode;
}

export function ValueView(props: Props) {
  return TYPES[props.found.value.kind].text ? <Text {...props} /> : <Table {...props} />;
}

function Text({ keyName, found, offer, children }: Props) {
  const { value } = found;
  const { isJson } = TYPES[value.kind];
  const text = isJson ? printableJson(value.text) : readable(value.text);
  const isWhole = value.text.length === value.length;
  const pretty = text !== null && isWhole ? indented(text) : null;
  const [isRaw, setRaw] = useState(false);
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
          <button type="button" onClick={() => offer(edit(keyName, found))}>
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

function Table({ keyName, found, more, offer, children }: Props) {
  const { kind, length, items } = found.value;
  const { columns = [], nouns: [, many] } = TYPES[kind];
  // The row of an element follows its content, so that a focused button stays with it when the list shifts.
  const counts = new Map<string, number>();
  const idOf = (item: Item) => {
    const id = binaryOf(kind === "list" ? truncated(item.values[0] ?? item.name, CELL_BYTES_MAX) : item.name);
    counts.set(id, (counts.get(id) ?? 0) + 1);
    return `${kind} ${counts.get(id)} ${id}`;
  };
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
              const [content] = item.values;
              const mayEdit = TYPES[kind].edit && content && content.length <= STRING_BYTES_MAX && isEditable(content);
              const label = nameOf(item.name);
              return (
                <tr key={idOf(item)}>
                  <th scope="row">{label}</th>
                  {columns.length > 1 && (
                    <td>
                      <Content kind={kind} item={item} />
                      {item.endsAt_ms !== undefined && (
                        <small className="expires">
                          expires <Countdown to_ms={item.endsAt_ms} />
                        </small>
                      )}
                    </td>
                  )}
                  <td className="tools">
                    {mayEdit && (
                      <button type="button" aria-label={`Edit: ${label}`} onClick={() => offer(edit(keyName, found, item))}>
                        Edit
                      </button>
                    )}
                    <button type="button" aria-label={`Remove: ${label}`} onClick={() => offer(removal(keyName, found, item))}>
                      Remove
                    </button>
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
        <button type="button" onClick={() => offer(addition(keyName, found))}>
          Add {anItem(kind)}
        </button>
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
          <dt>{nameOf(field)}</dt>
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
