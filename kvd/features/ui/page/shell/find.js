// The search field in the header. It opens a path directly, and searches for other text.

import { stores } from "../data/keys.js";
import { format } from "../lib/format.js";
import { link, navigate } from "../lib/paths.js";
import { html, useEffect, useMemo, useRef, useState } from "../lib/preact.js";
import { Icon } from "../widgets/controls.js";

const WAIT_MS = 250;
const HITS_SHOWN = 12;
const HITS_MAX = 200;
const NAMES_MAX = 2_000_000;

// Search the names of a store: {hits, searched, done, more}. The names are downloaded as far as
// needed, and kept until the field is cleared.
function useSearch(root, text) {
  const [found, setFound] = useState(null);
  const source = useMemo(
    () => ({ names: stores[root].names(), batches: [] }),
    [root, text === ""],
  );
  useEffect(() => {
    if (text.length < 2) return undefined;
    let stopped = false;
    const search = async () => {
      const wanted = text.toLowerCase();
      let [hits, searched] = [[], 0];
      for (let at = 0; ; at += 1) {
        const { value: names = [], done } = await (source.batches[at] ??=
          source.names.next());
        if (stopped) return;
        hits = hits.concat(names.filter((name) => name.toLowerCase().includes(wanted)));
        searched += names.length;
        const more = hits.length > HITS_MAX || searched >= NAMES_MAX;
        setFound({
          text,
          hits: hits.slice(0, HITS_MAX),
          searched,
          more,
          done: done || more,
        });
        if (done || more) return;
      }
    };
    const fail = ({ message }) =>
      stopped || setFound({ text, hits: [], done: true, problem: message });
    const timer = setTimeout(() => search().catch(fail), WAIT_MS);
    return () => {
      stopped = true;
      clearTimeout(timer);
    };
  }, [source, text]);
  return found?.text === text ? found : null;
}

function summary({ hits, searched, done, more, problem }) {
  if (problem) return problem;
  if (!done) return `Searching, ${format.number(searched)} names so far`;
  const names = `${more ? "the first " : ""}${format.count(searched, "name")}`;
  if (!hits.length) return `No matches in ${names}.`;
  return `${hits.length === HITS_MAX ? "At least " : ""}${format.count(hits.length, "match", "matches")} in ${names}`;
}

export function Find({ root, roots }) {
  const [text, setText] = useState("");
  const [open, setOpen] = useState(false);
  const [moved, setMoved] = useState(null);
  const [entered, setEntered] = useState(false);
  const field = useRef(null);
  const found = useSearch(root, text);

  const exact =
    text.startsWith("/") || root === "v3" ? [{ path: text, exact: true }] : [];
  const matches = found?.hits ?? [];
  const hits = matches.filter((path) => path !== text).slice(0, HITS_SHOWN);
  const choices = text ? [...exact, ...hits.map((path) => ({ path }))] : [];
  // Enter opens the only match, so it waits until the search can tell. A second Enter does not wait.
  const isLiteral = text.length < 2 || text.endsWith("/") || matches.includes(text);
  const isDecided = moved !== null || isLiteral || found?.done || matches.length > 1;
  const at =
    moved ?? (!isLiteral && found?.done && matches.length === 1 ? exact.length : 0);
  const leave = () => {
    setOpen(false);
    setEntered(false);
    setText("");
    field.current.blur();
  };
  const enter = (choice = choices[at] ?? { path: `/${text}` }) => {
    if (text) navigate(link.keys(root, choice.path));
    leave();
  };
  useEffect(() => {
    if (entered && isDecided) enter();
  }, [entered, isDecided]);
  const press = (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step && choices.length) setMoved((at + step + choices.length) % choices.length);
    else if (event.key === "Enter" && (entered || isDecided)) enter();
    else if (event.key === "Enter") setEntered(true);
    else if (event.key === "Escape") leave();
    else return;
    event.preventDefault();
  };
  const type = (event) => {
    setText(event.target.value);
    setMoved(null);
    setEntered(false);
    setOpen(true);
  };
  const shown = open && text !== "";
  const label = roots.length > 1 ? `Go to a ${root} key` : "Go to a key";
  return html`<div class="find" onFocusOut=${() => (setOpen(false), setEntered(false))}>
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
