// What stands in for data that is loading, old, denied or could not be loaded.

import { secondsLeft, stores } from "../data/keys.js";
import { leaseTimesSource } from "../data/leases.js";
import { useQuery } from "../data/query.js";
import { hasLostQuorum, isCutOff, session } from "../data/session.js";
import { format } from "../lib/format.js";
import { withSlash } from "../lib/paths.js";
import { html, useNow } from "../lib/preact.js";
import { Button } from "./controls.js";
import { Name } from "./name.js";

const LOOPBACK_HOST = /^((.+\.)?localhost\.?|127(\.\d+){3}|0\.0\.0\.0|\[::1?\])$/;

/** For a remote visitor, a loopback URL would open something on their own machine. */
function isBrowsable(url) {
  if (!/^https?:/.test(url) || !URL.canParse(url)) return false;
  return (
    LOOPBACK_HOST.test(location.hostname) || !LOOPBACK_HOST.test(new URL(url).hostname)
  );
}

/**
 * Links to the current view on the other members.
 *
 * A member without a leader may be the one that is cut off, so it also offers the
 * members that it cannot reach.
 */
export function OtherMembers() {
  const links = (session.status?.peers ?? [])
    .filter((peer) => (peer.is_reachable || hasLostQuorum()) && isBrowsable(peer.url))
    .map(
      ({ name, url }) =>
        html` <a href="${withSlash(url)}ui/${location.hash}">${name}</a>`,
    );
  if (!links.length) return null;
  return html`<span class="other-members">Try another member:${links}</span>`;
}

/** Return a few words about an error. One that is no ApiError is a bug in the page. */
export const briefReason = (error) => error.brief ?? "error in the page";

/** Gray bars in the place of content that is loading. */
export const Waiting = () => html`
  <div class="waiting" role="img" aria-label="Loading"><i /><i /><i /></div>`;

/** A short text in the place of a detail that is loading, or has an `error`. */
export const Pending = ({ error }) =>
  error
    ? html`<span class="problem" title=${error.message}>${briefReason(error)}</span>`
    : html`<span class="pending" title="Loading">…</span>`;

/** The text of the row that stands for the rest of a list. */
export function PendingRows({ query }) {
  if (!query.error) return html`<span class="dim">Loading…</span>`;
  const { message } = query.error;
  const text = query.isRetrying
    ? `Failed to load: ${briefReason(query.error)}. Retrying…`
    : message;
  return html`<span class="problem" title=${message}>${text}</span>`;
}

const RefreshButton = ({ query, children }) => html`
  <${Button} disabled=${query.isRefreshing} onClick=${query.refresh}>
    ${query.isRefreshing ? "Loading…" : children}
  <//>`;

/**
 * The first error among `feeds`, which are queries or watches, and what happens next.
 */
export function Failure({ feeds }) {
  const failed = feeds.find((feed) => feed.error);
  if (!failed) return null;
  const nextStep = failed.isRetrying
    ? html`<span>Retrying…</span>`
    : html`<${RefreshButton} query=${failed}>Try again<//>`;
  const { message, isLocal } = failed.error;
  // The footer of a member that is cut off already has these links.
  const offersOthers = isLocal && !isCutOff();
  return html`
    <p class="notice" role="alert">
      <span>${message} ${offersOthers && html`<${OtherMembers} />`}</span> ${nextStep}
    </p>`;
}

/** The age of a query that is too large to reload by itself, and a Refresh button. */
export function ManualRefresh({ query, subject }) {
  useNow();
  if (!query.isManual || query.isPartial) return null;
  const age = format.age(query.loadedAt);
  return html`
    <p class="notice">
      <span>${subject} is too large for live updates. Loaded ${age} ago.</span>
      <${RefreshButton} query=${query}>Refresh<//>
    </p>`;
}

/** A notice for a watch that is still connecting, or that has exceeded its budget. */
export function WatchNotice({ watch }) {
  useNow();
  if (watch.state === "connecting") {
    return html`<p class="catching-up dim">Loading changes…</p>`;
  }
  if (watch.state !== "paused") return null;
  return html`
    <p class="notice">
      <span>
        Live updates stopped at least ${format.age(watch.currentAt)} ago,
        because following this many changes slows the member down.
      </span>
      <${Button} onClick=${watch.resume}>Keep watching<//>
    </p>`;
}

/** The paths that the user may read. `linkTo` returns the link for a path. */
export function ReadablePaths({ root, linkTo }) {
  const user = session.me.user || "The guest user";
  const links = stores[root]
    .readablePaths()
    .map(
      ({ path, label }) =>
        html` <a class="mono" href=${linkTo(path)}><${Name} text=${label} /></a>`,
    );
  if (!links.length) return html`<p>${user} cannot read any keys here.</p>`;
  return html`<p>${user} can only read${links}.</p>`;
}

function Countdown({ countdown }) {
  useNow();
  const seconds = Math.round(secondsLeft(countdown));
  // Only the next read can show whether the TTL has expired or was renewed.
  if (seconds <= 0 && countdown.ttl > 0) return html`<${Pending} />`;
  return format.duration(Math.max(0, seconds));
}

/** The time left of a v3 `lease` or a v2 `countdown`. It is empty without either. */
export function Ttl({ lease, countdown }) {
  const { data = countdown, error } = useQuery(lease && leaseTimesSource(lease));
  if (data && !error) return html`<${Countdown} countdown=${data} />`;
  return lease && html`<${Pending} error=${error} />`;
}
