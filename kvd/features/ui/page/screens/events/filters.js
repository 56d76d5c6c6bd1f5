import { format } from "../../lib/format.js";
import { link, navigate, topOf } from "../../lib/paths.js";
import {
  html,
  useEffect,
  useLayoutEffect,
  useRef,
  useState,
} from "../../lib/preact.js";
import { Icon } from "../../widgets/controls.js";

// The kinds of change, by effect rather than action name. In v3, an expiry is a deletion.
const kindsOf = (root) => [
  "set",
  "created",
  "deleted",
  ...(root === "v2" ? ["expired"] : []),
];

// "#/events?root=v3&below=a/&kinds=set,created&at=47997"; `at` is an index to show. Without
// `root`, a `below` path is in v2, and the whole store is the user's `home` API.
export const readParams = (
  home,
  { below, root = below == null ? home : "v2", kinds = "", at },
) => ({
  root,
  below: below ?? topOf(root),
  kinds: kinds.split(",").filter((kind) => kindsOf(root).includes(kind)),
  at: Number(at) || null,
});

export const address = ({ root, below, kinds, at }) =>
  link.events({
    root: root === "v2" && below !== "/" ? null : root,
    below: below === topOf(root) ? null : below,
    kinds: kinds.join() || null,
    at,
  });

const capital = (word) => word[0].toUpperCase() + word.slice(1);

export function EventFilters({ params, roots, held, waiting, turn, earlier }) {
  const [text, setText] = useState(params.below);
  const timer = useRef(null);
  useEffect(() => setText(params.below), [params.below]);
  // The timer outlives a render, so it needs the latest filters, and must not outlive the view.
  const latest = useRef(null);
  latest.current = params;
  useLayoutEffect(() => () => clearTimeout(timer.current), [params.root]);
  const show = (more) =>
    navigate(address({ ...latest.current, at: null, ...more }), { replace: true });
  const type = ({ target: { value } }) => {
    setText(value);
    clearTimeout(timer.current);
    const below = params.root === "v2" && !value.startsWith("/") ? `/${value}` : value;
    timer.current = setTimeout(() => show({ below }), 400);
  };
  const all = kindsOf(params.root);
  const shown = params.kinds.length ? params.kinds : all;
  const pick = (kind) => {
    const kinds = all.filter((name) => shown.includes(name) !== (name === kind));
    show({ kinds: kinds.length === all.length ? [] : kinds });
  };
  return html`<div class="sieve">
    <label class="field">
      <${Icon} name="sieve" />
      <input value=${text} aria-label="Key or prefix" autocomplete="off" spellcheck=${false} onInput=${type} />
    </label>
    ${
      roots.length > 1 &&
      html`<nav class="choice" aria-label="API version">
      ${roots.map((root) => {
        const here = root === params.root;
        return html`<a href=${address({ root, below: topOf(root), kinds: params.kinds })} aria-current=${here ? "true" : null}>${root}</a>`;
      })}
    </nav>`
    }
    <fieldset class="kinds">
      <legend class="hidden-label">Event types</legend>
      ${all.map(
        (kind) => html`<label>
          <input type="checkbox" checked=${shown.includes(kind)} onChange=${() => pick(kind)} />${capital(kind)}
        </label>`,
      )}
    </fieldset>
    <button class="button" disabled=${!earlier} onClick=${earlier}>Load earlier</button>
    <button class="button" onClick=${turn}>
      <${Icon} name=${held ? "twist" : "pause"} />
      ${held ? `Resume${waiting ? `, ${format.number(waiting)} new` : ""}` : "Pause"}
    </button>
  </div>`;
}
