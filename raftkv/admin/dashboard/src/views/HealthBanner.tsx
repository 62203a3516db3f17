// The health banner: overall status, alarms and what to do about them.

import type { Health, Level } from "../health";
import { linkTo, useRoute } from "../route";

const WORDS: Record<Level, string> = { good: "Good", warning: "Warning", bad: "Problem" };

/** `isBrief` selects the compact form, shown above the other views. */
export function HealthBanner({ health, isBrief = false }: { health: Health; isBrief?: boolean }) {
  const { database } = useRoute();
  return (
    <section
      className={isBrief ? "verdict brief" : "verdict"}
      data-level={health.level}
      aria-labelledby="headline"
    >
      <Sign level={health.level} />
      <div>
        <div role="status">
          <h1 id="headline">{health.headline}</h1>
        </div>
        <p>
          <span className="detail">
            <Prose text={health.detail} />
          </span>
          {isBrief && health.notes.length > 0 && (
            <>
              {" "}
              <a href={linkTo({ view: "cluster", database })}>What to do</a>
            </>
          )}
        </p>
      </div>
      {!isBrief && health.notes.length > 0 && (
        <ul className="alarms" aria-label="Alarms">
          {health.notes.map(([text, remedy], position) => (
            <li key={position}>
              <strong>
                <Prose text={text} />
              </strong>
              <span>
                <Prose text={remedy} />
              </span>
            </li>
          ))}
        </ul>
      )}
    </section>
  );
}

/** Text that has its commands in backticks. */
function Prose({ text }: { text: string }) {
  return text.split("`").map((part, position) => (position % 2 ? <code key={position}>{part}</code> : part));
}

/** A shape for each level, so that colour is not the only cue. */
function Sign({ level }: { level: Level }) {
  return (
    <svg className="sign" viewBox="0 0 32 32" role="img" aria-label={WORDS[level]}>
      {level === "good" && (
        <>
          <circle cx="16" cy="16" r="14" />
          <path d="m10 16.5 4.2 4.2L22.5 12" />
        </>
      )}
      {level === "warning" && (
        <>
          <path className="shape" d="M16 3.5 30 28H2z" />
          <path d="M16 12v8m0 3.5v.5" />
        </>
      )}
      {level === "bad" && (
        <>
          <path className="shape" d="M10.5 2.5h11l8 8v11l-8 8h-11l-8-8v-11z" />
          <path d="m11.5 11.5 9 9m0-9-9 9" />
        </>
      )}
    </svg>
  );
}
