// The filter of the Events screen, in the URL and as form controls.

import { capitalize } from "../../lib/format.js";
import { link, navigate, topOf } from "../../lib/paths.js";
import { html, useLayoutEffect, useState, useTimer } from "../../lib/preact.js";
import { ChoiceLink, Icon } from "../../widgets/controls.js";
import { NameInput } from "../../widgets/name-input.js";

const TYPING_MS = 400;
const NO_KINDS = "none"; // A URL omits empty parameters.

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
  const { below, kinds, at, key, partial } = route.params;
  const impliedRoot = below === undefined ? route.root : "v2";
  const root = Object.hasOwn(KINDS, route.params.root)
    ? route.params.root
    : impliedRoot;
  return {
    root,
    below: below ?? topOf(root),
    kinds: kinds ? kinds.split(",").filter((kind) => KINDS[root].includes(kind)) : null,
    at: Number(at) || null,
    key,
    isPartial: Boolean(partial),
  };
}

/** Return the shortest link that `readFilter` parses into this filter. */
export const filterLink = ({ root, below = topOf(root), kinds, at, key, isPartial }) =>
  link.events({
    root: root === "v2" && below !== "/" ? null : root,
    below: below === topOf(root) ? null : below,
    kinds: kinds && (kinds.join() || NO_KINDS),
    partial: root === "v2" && isPartial,
    at,
    key: at && key,
  });

/** Return whether a filter shows the changes of a kind. */
export const showsKind = ({ kinds }, kind) => !kinds || kinds.includes(kind);

const applyFilter = (filter) =>
  navigate(filterLink({ ...filter, at: null }), { replace: true });

/** Return the prefix for typed text. Without its trailing space, it hides no match. */
function typedPrefix(root, text) {
  const prefix = text.trimEnd() || text;
  return root === "v2" && !prefix.startsWith("/") ? `/${prefix}` : prefix;
}

function PathFilter({ filter }) {
  const [text, setText] = useState(filter.below);
  const below = typedPrefix(filter.root, text);
  // The field keeps its text, because a space may be followed by the rest of a name.
  useLayoutEffect(() => {
    if (below !== filter.below) setText(filter.below);
  }, [filter.below]);
  const typingTimer = useTimer(
    () => applyFilter({ ...filter, below, isPartial: true }),
    TYPING_MS,
  );
  const onChange = (typed) => {
    setText(typed);
    typingTimer.restart();
  };
  return html`
    <label class="field">
      <${Icon} name="sieve" />
      <${NameInput}
        name=${text}
        placeholder="Key or prefix"
        aria-label="Key or prefix"
        onChange=${onChange}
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
  const isShown = (kind) => showsKind(filter, kind);
  const toggle = (toggled) => {
    const kinds = allKinds.filter((kind) =>
      kind === toggled ? !isShown(kind) : isShown(kind),
    );
    applyFilter({ ...filter, kinds: kinds.length === allKinds.length ? null : kinds });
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
