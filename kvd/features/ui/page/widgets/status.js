import { stores } from "../data/keys.js";
import { format } from "../lib/format.js";
import { html } from "../lib/preact.js";

// List the paths that the user may read. `to` turns a path into a link.
export function ReadablePaths({ user, root, to }) {
  const parts = stores[root]
    .readable()
    .map(({ path, label }) => html` <a class="mono" href=${to(path)}>${label}</a>`);
  return html`<p>${user || "The guest user"} ${parts.length ? ["can only read", parts] : "cannot read any keys here"}.</p>`;
}

export const Waiting = () =>
  html`<div class="waiting" aria-hidden="true"><i /><i /><i /></div>`;

const remaining = ({ ttl, at }, now) => ttl - (now - at) / 1000;
export const lifetime = (entry, now) =>
  entry.ttl == null
    ? ""
    : format.duration(Math.max(0, Math.round(remaining(entry, now))));

// No watch reports a renewal, so a countdown is trusted only for a quarter of its time.
export const isOutdated = ({ ttl, at }, now) =>
  ttl != null && (now - at) / 1000 > Math.max(1, ttl / 4);
