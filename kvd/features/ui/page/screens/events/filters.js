// The filter of the Events screen, in the URL and as form controls.

import { capitalize } from "../../lib/format.js";
import { link, navigate, topOf } from "../../lib/paths.js";
import { html, useLayoutEffect, useState, useTimer } from "../../lib/preact.js";
import { ChoiceLink, Icon } from "../../widgets/controls.js";

const TYPING_MS = 400;

// The kinds of change, by effect rather than action. In v3, an expiry is a deletion.
const KINDS = {
  v2: ["set", "created", "deleted", "expired"],
  v3: ["set", "created", "deleted"],
};

/**
 * Parse a route such as "#/events?root=v3&below=a/&kinds=set,created&at=47997".
 *
 * No `kinds` means all. `at` is an index to show, and `key` one of its changes. Without
 * a `root`, `below` is in v2, where it ends in a whole name unless it is `partial`.
 */
export function readFilter(route) {
  const { below, kinds = "", at, key, partial } = route.params;
  const impliedRoot = below === undefined ? route.root : "v2";
  const root = Object.hasOwn(KINDS, route.params.root)
    ? route.params.root
    : impliedRoot;
  return {
    root,
    below: below ?? topOf(root),
    kinds: kinds.split(",").filter((kind) => KINDS[root].includes(kind)),
    at: Number(at) || null,
    key,
    isPartial: Boolean(partial),
  };
}

/** Return the shortest link that `readFilter` parses into this filter. */
export const filterLink = ({
  root,
  below = topOf(root),
  kinds = [],
  at,
  key,
  isPartial,
}) =>
  link.events({
    root: root === "v2" && below !== "/" ? null : root,
    below: below === topOf(root) ? null : below,
    kinds: kinds.join(),
    partial: root === "v2" && isPartial,
    at,
    key: at && key,
  });

const applyFilter = (filter) =>
  navigate(filterLink({ ...filter, at: null }), { replace: true });

function PathFilter({ filter }) {
  const [text, setText] = useState(filter.below);
  useLayoutEffect(() => setText(filter.below), [filter.below]);
  const below = filter.root === "v2" && !text.startsWith("/") ? `/${text}` : text;
  const typingTimer = useTimer(
    () => applyFilter({ ...filter, below, isPartial: true }),
    TYPING_MS,
  );
  const onInput = (event) => {
    setText(event.target.value);
    typingTimer.restart();
  };
  return html`
    <label class="field">
      <${Icon} name="sieve" />
      <input
        value=${text}
        placeholder="Key or prefix"
        aria-label="Key or prefix"
        autocomplete="off"
        spellcheck=${false}
        onInput=${onInput}
      />
    </label>`;
}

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
  const isShown = (kind) => !filter.kinds.length || filter.kinds.includes(kind);
  const toggle = (toggled) => {
    const kinds = allKinds.filter((kind) =>
      kind === toggled ? !isShown(kind) : isShown(kind),
    );
    applyFilter({ ...filter, kinds: kinds.length === allKinds.length ? [] : kinds });
  };
  const renderKind = (kind) => html`
    <label>
      <input type="checkbox" checked=${isShown(kind)} onChange=${() => toggle(kind)} />
      ${capitalize(kind)}
    </label>`;
  return html`
    <fieldset class="kinds">
      <legend class="hidden-label">Event types</legend>
      ${allKinds.map(renderKind)}
    </fieldset>`;
}

/** The controls that change the `filter`. `roots` are the user's key spaces. */
export const EventFilters = ({ filter, roots }) => html`
  <${PathFilter} key=${filter.root} filter=${filter} />
  ${roots.length > 1 && html`<${RootFilter} filter=${filter} roots=${roots} />`}
  <${KindFilter} filter=${filter} />`;
