import { StrictMode } from "react";
import { createRoot } from "react-dom/client";

import { App } from "./App";
import "./style.css";

/** Render a page into the element with this id, if it exists. */
export function mount(name: string, page: React.ReactNode): void {
  const root = document.getElementById(name);
  if (root !== null) createRoot(root).render(<StrictMode>{page}</StrictMode>);
}

mount("root", <App />);
