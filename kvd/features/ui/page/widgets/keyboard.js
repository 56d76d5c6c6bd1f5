// Keyboard shortcuts.

import { html, useLatest, useLayoutEffect } from "../lib/preact.js";

const STORAGE_KEY = "kvd-keys";
const SEQUENCE_START = "g";
const COMPOSITION_KEY_CODE = 229;

// Refs to the actions of mounted components. The most recently mounted comes first.
const bindings = [];
let previousKey = "";

/** The user's setting for shortcuts, which the browser remembers. */
export const shortcuts = {
  get areEnabled() {
    return localStorage.getItem(STORAGE_KEY) !== "off";
  },
  set areEnabled(value) {
    localStorage.setItem(STORAGE_KEY, value ? "on" : "off");
  },
};

/** Call `actions[key]` for keys pressed outside fields. "g k" is a key sequence. */
export function useShortcuts(actions) {
  const latestActions = useLatest(actions);
  // useEffect would run after the next paint, and lose the keys pressed until then.
  useLayoutEffect(() => {
    bindings.unshift(latestActions);
    return () => bindings.splice(bindings.indexOf(latestActions), 1);
  }, []);
}

const hasModifier = (event) => event.ctrlKey || event.altKey || event.metaKey;

/** Return a keydown listener that calls `actions[key]` while its element has focus. */
export const keyHandler = (actions) => (event) => {
  const action = actions[event.key];
  if (!action || hasModifier(event) || event.target !== event.currentTarget) return;
  // Safari ends a composition before the Enter that commits it, but keeps its code.
  if (event.isComposing || event.keyCode === COMPOSITION_KEY_CODE) return;
  event.preventDefault();
  action();
};

/** The keys of a shortcut such as "g k". */
export const KeyCaps = ({ keys }) =>
  keys.split(" ").map((name) => html`<kbd>${name}</kbd> `);

const findAction = (keys) => bindings.map(({ current }) => current[keys]).find(Boolean);

addEventListener("keydown", (event) => {
  const isTyping = event.target.closest?.("input, textarea, select, dialog");
  if (isTyping || hasModifier(event) || !shortcuts.areEnabled) return;
  const action = findAction(`${previousKey} ${event.key}`) ?? findAction(event.key);
  previousKey = event.key === SEQUENCE_START ? event.key : "";
  if (!action) return;
  event.preventDefault();
  action();
});
