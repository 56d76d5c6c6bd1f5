// The footer, which says how current the screen is, and the banner for an outage.

import { screenFreshness } from "../data/query.js";
import { hasLostQuorum, session, storeIndex } from "../data/session.js";
import { capitalize, format } from "../lib/format.js";
import { INDEX_TERMS, withSlash } from "../lib/paths.js";
import { html, useNow, useState } from "../lib/preact.js";
import { KeyCaps, shortcuts } from "../widgets/keyboard.js";
import { Failure } from "../widgets/status.js";

const HINTS = [
  ["/", "go to a key"],
  ["j k", "move"],
  ["w", "watch"],
  ["?", "help"],
];

const LOOPBACK_HOST = /^((.+\.)?localhost\.?|127(\.\d+){3}|0\.0\.0\.0|\[::1?\])$/;

const FRESHNESS_TEXTS = {
  live: () => "Live",
  loading: () => "Loading…",
  old: (since) => `Some data is ${format.age(since)} old`,
  failed: () => "Some data failed to load",
  leaderless: () => "No leader, so the data may be old",
  disconnected: () => "Disconnected",
};

const renderHint = ([keys, description]) =>
  html`<span><${KeyCaps} keys=${keys} />${description}</span>`;

function overallFreshness(isConnected) {
  if (!isConnected) return { state: "disconnected" };
  return hasLostQuorum() ? { state: "leaderless" } : screenFreshness();
}

/** The footer. It is empty until `me` is known. */
export function Footer({ me, isConnected }) {
  useNow();
  if (!me) return html`<footer class="foot" />`;
  const { state, since } = overallFreshness(isConnected);
  const proxy = me.proxy_address && ` through a proxy at ${me.proxy_address}`;
  const indexTerm = capitalize(INDEX_TERMS[me.default_api]);
  return html`
    <footer class="foot ${state}">
      <span>Connected to <b>${me.member}</b>${proxy}</span>
      <span class="wide">
        ${indexTerm} <b>${format.number(storeIndex(me.default_api))}</b>
      </span>
      <span class="freshness">${FRESHNESS_TEXTS[state](since)}</span>
      <span class="keys-help">${shortcuts.areEnabled && HINTS.map(renderHint)}</span>
    </footer>`;
}

/** For a remote visitor, a loopback URL would open something on their own machine. */
function isBrowsable(url = "") {
  if (!/^https?:/.test(url) || !URL.canParse(url)) return false;
  return (
    LOOPBACK_HOST.test(location.hostname) || !LOOPBACK_HOST.test(new URL(url).hostname)
  );
}

function OtherMembers({ me, members }) {
  const down = [me.member_id, ...(session.status?.unreachable ?? [])];
  const links = members
    .filter(({ id, client_urls: urls }) => !down.includes(id) && isBrowsable(urls?.[0]))
    .map(
      ({ name, client_urls: [url] }) =>
        html` <a href="${withSlash(url)}ui/${location.hash}">${name}</a>`,
    );
  return links.length > 0 && html` Try another member:${links}`;
}

/** The banner for a failed `query` of the member, with links to the other `members`. */
export function Outage({ query, me, members }) {
  const [since] = useState(useNow());
  if (!query.isRetrying) {
    return html`<div class="gone-strip"><${Failure} feeds=${[query]} /></div>`;
  }
  const name = me?.member ?? "This member";
  return html`
    <p class="gone-strip" role="status">
      <b>${name} has been unreachable for ${format.age(since)}.</b>
      ${members && html`<${OtherMembers} me=${me} members=${members} />`}
    </p>`;
}
