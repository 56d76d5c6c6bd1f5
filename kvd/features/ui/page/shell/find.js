// The search field in the header. It opens a path directly, and searches for other
// text.

import { existenceSource, namesSource } from "../data/keys.js";
import { useQuery } from "../data/query.js";
import { session } from "../data/session.js";
import { format } from "../lib/format.js";
import { nameMatcher, spellingsOf } from "../lib/matching.js";
import { cleanPath, link, navigate, otherRoot } from "../lib/paths.js";
import {
  html,
  useLayoutEffect,
  useMemo,
  useRef,
  useState,
  useTimer,
} from "../lib/preact.js";
import { Button, Icon } from "../widgets/controls.js";
import { keyHandler, useShortcuts } from "../widgets/keyboard.js";
import { Name } from "../widgets/name.js";
import { ManualRefresh } from "../widgets/status.js";
import { focusContent } from "./place.js";

const TYPING_MS = 250;
const HITS_MAX = 200;
const UNCONFIRMED_NAMES_MAX = 100_000;
const NAMES_MAX = 2_000_000;

/**
 * Return a function that finds `text` in batches of names, and searches each only once.
 */
function createMatcher(text) {
  const hitsByBatch = new WeakMap();
  const matches = nameMatcher(text);
  const searchBatch = (names) => {
    if (!hitsByBatch.has(names)) {
      const hits = names.filter(matches);
      hitsByBatch.set(names, hits.slice(0, HITS_MAX));
    }
    return hitsByBatch.get(names);
  };
  return ({ batches }) => batches.flatMap(searchBatch).slice(0, HITS_MAX);
}

function findV2Path(names, text) {
  const exists = (path) =>
    path === "/" || names?.batches.some((batch) => batch.includes(path));
  return spellingsOf(text).map(cleanPath).find(exists);
}

/**
 * Search the names of a store once typing pauses: `{query, hits, exact, isFinished}`.
 *
 * `exact` is the path that the text names, if that exists.
 * The search stops early if the text is a key or the store is large, and then has
 * `searchAll`.
 */
function useSearch(root, typed) {
  const [text, setText] = useState("");
  const typingTimer = useTimer(() => setText(typed), TYPING_MS);
  useLayoutEffect(typingTimer.restart, [typed]);
  const findHits = useMemo(() => createMatcher(text), [text]);
  const isActive = text !== "" && typed !== "";
  const existence = useQuery(isActive && root === "v3" && existenceSource(text));
  const isKey = existence.data?.isKey;
  const [confirmedText, setConfirmedText] = useState(null);
  const canContinue = (names) =>
    names.next !== null && names.count < NAMES_MAX && findHits(names).length < HITS_MAX;
  const isCheap = (names) => !isKey && names.count < UNCONFIRMED_NAMES_MAX;
  const wantsMore = (names) =>
    canContinue(names) && (isCheap(names) || confirmedText === text);
  const query = useQuery(isActive && namesSource(root, wantsMore));
  if (!isActive || text !== typed) return { root, hits: [], isFinished: false };
  const hits = query.data ? findHits(query.data) : [];
  const isFinished = query.state !== "loading" && existence.state !== "loading";
  const exact = root === "v3" ? existence.data?.path : findV2Path(query.data, text);
  const hasStopped = isFinished && query.data && canContinue(query.data);
  const searchAll = hasStopped && (() => setConfirmedText(text));
  return { root, query, hits, exact, isFinished, searchAll };
}

const pathsOf = ({ exact, hits }) => [...new Set([exact, ...hits])].filter(Boolean);

function describeSearches(searches) {
  const total = (countOf) => searches.reduce((sum, search) => sum + countOf(search), 0);
  const count = total(({ query }) => query.data?.count ?? 0);
  if (searches.some(({ isFinished }) => !isFinished)) {
    return `Searching, ${format.number(count)} names so far`;
  }
  const isPartial = searches.some(({ query }) => query.data?.next);
  const names = (isPartial ? "the first " : "") + format.count(count, "name");
  const found = total((search) => pathsOf(search).length);
  if (!found) return `No matches in ${names}. You can still open the path as typed.`;
  const isCapped = searches.some(({ hits }) => hits.length === HITS_MAX);
  const matches = format.count(found, "match", "matches");
  return `${isCapped ? "At least " : ""}${matches} in ${names}`;
}

function SearchSummary({ searches }) {
  const working = searches.filter(({ query }) => query && !query.error);
  const renderNotes = ({ root, query, searchAll }) => {
    const retry = query.isRetrying && " Retrying…";
    const failure = html`
      <p class="problem" role="alert">${root}: ${query.error?.message}${retry}</p>`;
    return html`
      ${query.error && failure}
      ${searchAll && html`<p><${Button} onClick=${searchAll}>Search all names<//></p>`}
      <${ManualRefresh} query=${query} subject="The search in ${root}" />`;
  };
  return html`
    <p class="dim" role="status">${working.length > 0 && describeSearches(working)}</p>
    ${searches.filter(({ query }) => query).map(renderNotes)}`;
}

/**
 * Return the `searches` for text in `root` and in the other key space, the `choices` as
 * `{root, path}`, and whether the first choice `isFinal`.
 */
function useChoices(root, roots, text) {
  const search = useSearch(root, text);
  const other = otherRoot(root);
  const hasOther = roots.includes(other) && session.me?.read[other].length > 0;
  const otherSearch = useSearch(other, hasOther ? text : "");
  const choices = [
    ...pathsOf(search).map((path) => ({ root, path })),
    ...pathsOf(otherSearch).map((path) => ({ root: other, path, label: other })),
  ];
  // No search finds a hidden key, or the history of a deleted one.
  const literal = { root, path: root === "v2" ? cleanPath(text) : text, label: "Open" };
  if (text && !search.exact) choices.push(literal);
  const needsOther = hasOther && !pathsOf(search).length;
  const isFinished = search.isFinished && (!needsOther || otherSearch.isFinished);
  const isFinal = Boolean(search.exact) || isFinished;
  return { searches: [search, otherSearch], choices, isFinal };
}

function Suggestions({ isOpen, searches, choices, selected, onChoose }) {
  useLayoutEffect(() => {
    document.getElementById(`hit-${selected}`)?.scrollIntoView({ block: "nearest" });
  }, [selected]);
  const renderChoice = (choice, position) => html`
    <li
      key=${choice.root + choice.path}
      id="hit-${position}"
      role="option"
      aria-selected=${position === selected}
      onClick=${() => onChoose(choice)}
    >
      ${choice.label && html`<span class="dim">${choice.label} </span>`}
      <${Name} text=${choice.path} />
    </li>`;
  const keepFocus = (event) => event.preventDefault();
  return html`
    <div class="hits" hidden=${!isOpen} onMouseDown=${keepFocus}>
      <ul role="listbox" id="hits" aria-label="Keys">${choices.map(renderChoice)}</ul>
      ${searches[0].query && html`<${SearchSummary} searches=${searches} />`}
    </div>`;
}

/** Return the props of `Suggestions`, and the `listeners` for the input. */
function useCombobox(root, roots) {
  const [text, setText] = useState("");
  // "closed", "open", or "submitted" while Enter waits for the search.
  const [state, setState] = useState("closed");
  const [picked, setPicked] = useState(null);
  const isOpen = state !== "closed" && text !== "";
  const { searches, choices, isFinal } = useChoices(root, roots, isOpen ? text : "");
  const isDecided = picked !== null || isFinal;
  const selected = picked ?? 0;

  const clear = () => {
    setText("");
    setState("closed");
    focusContent();
  };
  const onChoose = (choice = choices[selected]) => {
    if (choice) navigate(link.keys(choice.root, choice.path));
    clear();
  };
  const move = (step) => {
    if (choices.length) setPicked((selected + step + choices.length) % choices.length);
  };
  useLayoutEffect(() => {
    if (state === "submitted" && isDecided) onChoose();
  }, [state, isDecided]);

  const listeners = {
    onInput(event) {
      setText(event.target.value);
      setPicked(null);
      setState("open");
    },
    onBlur: () => setState("closed"),
    onKeyDown: keyHandler({
      ArrowDown: () => move(1),
      ArrowUp: () => move(-1),
      // A second Enter does not wait.
      Enter: () => (state === "submitted" ? onChoose() : setState("submitted")),
      Escape: clear,
    }),
  };
  return { isOpen, text, searches, choices, selected, onChoose, listeners };
}

/** The search field for the key space `root`, which is one of the user's `roots`. */
export function Find({ root, roots }) {
  const field = useRef(null);
  const { listeners, ...suggestions } = useCombobox(root, roots);
  const { isOpen, text, choices, selected } = suggestions;
  useShortcuts({ "/": () => field.current.focus() });
  const label = roots.length > 1 ? `Go to a ${root} key` : "Go to a key";
  return html`
    <div class="find">
      <label class="field">
        <${Icon} name="find" />
        <input
          ref=${field}
          value=${text}
          placeholder=${label}
          role="combobox"
          aria-label=${label}
          aria-expanded=${isOpen}
          aria-controls="hits"
          aria-activedescendant=${isOpen && choices.length ? `hit-${selected}` : null}
          autocomplete="off"
          spellcheck=${false}
          ...${listeners}
        />
        <kbd>/</kbd>
      </label>
      <${Suggestions} ...${suggestions} />
    </div>`;
}
