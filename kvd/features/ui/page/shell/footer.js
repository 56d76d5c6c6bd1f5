// The footer, which says how current the screen is, and the banners for an outage.

import { screenFreshness } from "../data/query.js";
import { hasLostQuorum, isCutOff, storeIndex } from "../data/session.js";
import { capitalize, format } from "../lib/format.js";
import { INDEX_TERMS } from "../lib/paths.js";
import { html, useNow, useState } from "../lib/preact.js";
import { KeyCaps, shortcuts } from "../widgets/keyboard.js";
import { briefReason, Failure, OtherMembers } from "../widgets/status.js";

const HINTS = [
  ["/", "go to a key"],
  ["j k", "move"],
  ["w", "watch"],
  ["?", "help"],
];

const FRESHNESS_TEXTS = {
  live: () => "Live",
  loading: () => "Loading…",
  old: ({ since }) => `Some data is ${format.age(since)} old`,
  failed: ({ error }) => `Loading failed: ${briefReason(error)}`,
  leaderless: () => "No leader, so the data may be old",
  disconnected: () => "Disconnected",
};

const renderHint = ([keys, description]) =>
  html`<span><${KeyCaps} keys=${keys} />${description}</span>`;

function overallFreshness(isConnected) {
  if (!isConnected) return { state: "disconnected" };
  return hasLostQuorum() ? { state: "leaderless" } : screenFreshness();
}

const NoLeader = ({ member }) => html`
  <p class="no-leader" role="status">
    <b>${member} has no leader, so writes fail here.</b> <${OtherMembers} />
  </p>`;

/** The footer. It is empty until `me` is known. */
export function Footer({ me, isConnected }) {
  useNow();
  if (!me) return html`<footer class="foot" />`;
  const freshness = overallFreshness(isConnected);
  const proxy = me.proxy_address && ` through a proxy at ${me.proxy_address}`;
  const indexTerm = capitalize(INDEX_TERMS[me.default_api]);
  return html`
    <footer class="foot ${freshness.state}">
      <span>Connected to <b>${me.member}</b>${proxy}</span>
      <span class="wide">
        ${indexTerm} <b>${format.number(storeIndex(me.default_api))}</b>
      </span>
      <span class="freshness">${FRESHNESS_TEXTS[freshness.state](freshness)}</span>
      <span class="keys-help">${shortcuts.areEnabled && HINTS.map(renderHint)}</span>
    </footer>
    ${isConnected && isCutOff() && html`<${NoLeader} member=${me.member} />`}`;
}

/** The banner for a failed `query` of the member, with links to the other members. */
export function Outage({ query, me }) {
  const [since] = useState(useNow());
  if (!query.isRetrying) {
    return html`<div class="gone-strip"><${Failure} feeds=${[query]} /></div>`;
  }
  const name = me?.member ?? "This member";
  return html`
    <p class="gone-strip" role="status">
      <b>${name} has been unreachable for ${format.age(since)}.</b> <${OtherMembers} />
    </p>`;
}
