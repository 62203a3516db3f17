// Page layout: the title, the navigation and the connection status.

import { linkTo, useRoute } from "./route";

export function Frame(props: {
  name: string;
  views: [address: string, title: string][];
  view: string;
  source: string;
  isLive: boolean;
  /** The login or logout button. */
  account?: React.ReactNode;
  children: React.ReactNode;
}) {
  const { database } = useRoute();
  return (
    <>
      <header className="bar">
        <span className="brand">
          <Mark /> {props.name}
        </span>
        <nav aria-label="Views">
          {props.views.map(([address, title]) => (
            <a
              key={address}
              href={linkTo({ view: address, database })}
              aria-current={address === props.view ? "page" : undefined}
            >
              {title}
            </a>
          ))}
        </nav>
        <span className="source" data-live={props.isLive}>
          {props.source}
        </span>
        {props.account}
      </header>
      <main>{props.children}</main>
    </>
  );
}

function Mark() {
  return (
    <svg viewBox="0 0 16 16" width="20" height="20" aria-hidden="true">
      <path d="M8 3 3 12h10z" fill="none" stroke="currentColor" strokeWidth="1.4" />
      <circle cx="8" cy="3" r="2.3" fill="currentColor" />
      <circle cx="3" cy="12" r="2.3" fill="currentColor" />
      <circle cx="13" cy="12" r="2.3" fill="currentColor" />
    </svg>
  );
}
