// The filter of the Events screen, in the URL and as form controls.

import { capitalize } from "../../lib/format.js";
import { link, navigate, topOf } from "../../lib/paths.js";
import { html } from "../../lib/preact.js";
import { ChoiceLink } from "../../widgets/controls.js";
import { PathFilter, Toggle } from "../../widgets/path-filter.js";

const NO_KINDS = "none"; // A URL omits empty parameters.

// The kinds of change, by effect rather than action. In v3, an expiry is a deletion.
const KINDS = {
  v2: ["set", "created", "deleted", "expired"],
  v3: ["set", "created", "deleted"],
};

/**
 * Parse a route such as "#/events?root=v2&below=/a&kinds=set,created&at=47997".
 *
 * No `kinds` means all, and `at` is a v2 index to show. Without a `root`, `below` is in
 * v2, where it ends in a whole name unless it is `partial`. In v3 it is a prefix, or
 * one key if it is `exact`.
 */
export function readFilter(route) {
  const { below, kinds, at, partial, exact } = route.params;
  const impliedRoot = below === undefined ? route.root : "v2";
  const root = Object.hasOwn(KINDS, route.params.root)
    ? route.params.root
    : impliedRoot;
  return {
    root,
    below: below ?? topOf(root),
    kinds: kinds ? kinds.split(",").filter((kind) => KINDS[root].includes(kind)) : null,
    at: (root === "v2" && Number(at)) || null,
    isExact: Boolean(root === "v3" && below && exact),
    isPartial: Boolean(partial),
  };
}

/** Return the shortest link that `readFilter` parses into this filter. */
export const filterLink = ({
  root,
  below = topOf(root),
  kinds,
  at,
  isPartial,
  isExact,
}) =>
  link.events({
    root: root === "v2" && below !== "/" ? null : root,
    below: below === topOf(root) ? null : below,
    kinds: kinds && (kinds.join() || NO_KINDS),
    partial: root === "v2" && isPartial,
    exact: isExact,
    at,
  });

/** Return the link to a v3 filter's History, or to one `revision` there. */
export const historyLink = ({ below, isExact }, revision) =>
  link.history({ below, exact: isExact, rev: revision, open: revision });

/** Return whether a filter shows the changes of a kind. */
export const showsKind = ({ kinds }, kind) => !kinds || kinds.includes(kind);

const applyFilter = (filter) =>
  navigate(filterLink({ ...filter, at: null }), { replace: true });

function RootFilter({ filter, roots }) {
  const links = roots.map((root) => {
    const href = filterLink({ root, kinds: filter.kinds });
    return html`
      <${ChoiceLink} href=${href} isCurrent=${root === filter.root}>${root}<//>`;
  });
  return html`<nav class="choice" aria-label="API version">${links}</nav>`;
}

function KindFilter({ filter }) {
  const allKinds = KINDS[filter.root];
  const isShown = (kind) => showsKind(filter, kind);
  const toggle = (toggled) => {
    const kinds = allKinds.filter((kind) =>
      kind === toggled ? !isShown(kind) : isShown(kind),
    );
    applyFilter({ ...filter, kinds: kinds.length === allKinds.length ? null : kinds });
  };
  const renderKind = (kind) => html`
    <${Toggle} isChecked=${isShown(kind)} onChange=${() => toggle(kind)}>
      ${capitalize(kind)}
    <//>`;
  return html`
    <fieldset class="kinds">
      <legend class="hidden-label">Event types</legend>
      ${allKinds.map(renderKind)}
    </fieldset>`;
}

/** The controls that change the `filter`. `roots` are the user's key spaces. */
export const EventFilters = ({ filter, roots }) => html`
  <${PathFilter}
    key=${filter.root}
    root=${filter.root}
    below=${filter.below}
    isExact=${filter.isExact}
    onChange=${(fields) => applyFilter({ ...filter, ...fields, isPartial: true })}
  />
  ${roots.length > 1 && html`<${RootFilter} filter=${filter} roots=${roots} />`}
  <${KindFilter} filter=${filter} />`;
