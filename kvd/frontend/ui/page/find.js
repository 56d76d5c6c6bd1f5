// The search field in the header. It opens a path directly, and searches for other text.
import { readEvents } from "./api.js";
import { format, link } from "./format.js";
import { Icon, go, html, useEffect, useRef, useState } from "./parts.js";

const WAIT_MS = 250;
const HITS_SHOWN = 12;

// Stream the results of a search: {hits, searched, of, done}.
function useSearch(root, text) {
  const [found, setFound] = useState(null);
  useEffect(() => {
    setFound(null);
    if (text.length < 2) return undefined;
    const controller = new AbortController();
    const add = (change) => setFound((now) => ({ hits: [], ...now, ...change(now) }));
    const timer = setTimeout(() => {
      const on = {
        hit: (hit) => add((now) => ({ hits: [...(now?.hits ?? []), hit] })),
        progress: (progress) => add(() => progress),
        end: (end) => add(() => ({ ...end, done: true })),
      };
      readEvents("search", { root, for: text }, on, controller.signal).catch((error) => {
        if (!controller.signal.aborted) add(() => ({ done: true, problem: error.message }));
      });
    }, WAIT_MS);
    return () => {
      clearTimeout(timer);
      controller.abort();
    };
  }, [root, text]);
  return found;
}

function summary({ hits, searched, of, done, more, problem }) {
  if (problem) return problem;
  if (!done) return `Searching, ${format.number(searched ?? 0)}${of ? ` of ${format.number(of)}` : ""} names so far`;
  const names = format.count(searched ?? 0, "name");
  if (!hits.length) return `No matches in ${names}.`;
  return `${more ? "First " : ""}${format.count(hits.length, "match", "matches")} in ${names}`;
}

export function Find({ root, roots }) {
  const [text, setText] = useState("");
  const [open, setOpen] = useState(false);
  const [at, setAt] = useState(0);
  const field = useRef(null);
  const found = useSearch(root, text);

  const exact = text.startsWith("/") || root === "v3" ? [{ path: text, exact: true }] : [];
  const hits = (found?.hits ?? []).filter(({ path }) => path !== text).slice(0, HITS_SHOWN);
  const choices = text ? [...exact, ...hits] : [];
  const leave = () => {
    setOpen(false);
    setText("");
    field.current.blur();
  };
  const enter = (choice) => {
    if (choice) go(link.keys(root, choice.path));
    leave();
  };
  const press = (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step && choices.length) setAt((at + step + choices.length) % choices.length);
    else if (event.key === "Enter") enter(choices[at] ?? (text && { path: root === "v3" ? text : `/${text}` }));
    else if (event.key === "Escape") leave();
    else return;
    event.preventDefault();
  };
  const type = (event) => {
    setText(event.target.value);
    setAt(0);
    setOpen(true);
  };
  const shown = open && text !== "";
  const label = roots.length > 1 ? `Go to a ${root} key` : "Go to a key";
  return html`<div class="find" onFocusOut=${() => setOpen(false)}>
    <label class="field">
      <${Icon} name="find" />
      <input
        ref=${field}
        value=${text}
        placeholder=${label}
        aria-label=${label}
        role="combobox"
        aria-expanded=${shown}
        aria-controls="hits"
        aria-activedescendant=${shown && choices.length ? `hit-${at}` : null}
        autocomplete="off"
        spellcheck=${false}
        onInput=${type}
        onKeyDown=${press}
      />
      <kbd>/</kbd>
    </label>
    <div class="hits" hidden=${!shown}>
      <ul role="listbox" id="hits" aria-label="Keys">
        ${choices.map(
          (choice, number) => html`<li
            key=${choice.path}
            id=${`hit-${number}`}
            role="option"
            aria-selected=${number === at}
            onMouseDown=${(event) => (event.preventDefault(), enter(choice))}
          >
            ${choice.exact && html`<span class="dim">Open </span>`}${choice.path}
          </li>`,
        )}
      </ul>
      ${found && html`<p class="dim" role="status">${summary(found)}</p>`}
    </div>
  </div>`;
}
