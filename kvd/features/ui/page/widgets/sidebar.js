// A screen's sidebar, which a narrow window has no space for.

import { html, useEventListener, useState } from "../lib/preact.js";

const narrow = matchMedia("(max-width: 1180px)"); // as in the style sheet

/** A sidebar. In a narrow window, it is a drawer that `label` opens. */
export function Sidebar({ label, children }) {
  const [isNarrow, setNarrow] = useState(narrow.matches);
  useEventListener(narrow, "change", () => setNarrow(narrow.matches));
  const drawer = html`<details><summary>${label}</summary>${children}</details>`;
  return html`
    <aside class="aside scroll" aria-label=${label}>
      ${isNarrow ? drawer : children}
    </aside>`;
}
