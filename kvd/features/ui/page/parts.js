// Preact with htm, and small components and hooks that all screens share.
import { h, render } from "./vendor/preact.js";
import {
  useCallback,
  useEffect,
  useLayoutEffect,
  useMemo,
  useRef,
  useState,
} from "./vendor/preact-hooks.js";
import htm from "./vendor/htm.js";

export { h, render };
export { useCallback, useEffect, useLayoutEffect, useMemo, useRef, useState };
export const html = htm.bind(h);

export const Icon = ({ name, class: more = "" }) =>
  html`<svg class=${`icon ${more}`} aria-hidden="true"><use href=${`#i-${name}`} /></svg>`;

// Navigate within the UI. `replace` avoids a new history entry.
export function go(hash, { replace = false } = {}) {
  if (replace) location.replace(hash);
  else location.hash = hash;
}

// Copy text by selecting a field, because the Clipboard API requires HTTPS.
export async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    const field = document.createElement("textarea");
    field.value = text;
    (document.querySelector("dialog[open]") ?? document.body).append(field);
    field.select();
    document.execCommand("copy");
    field.remove();
  }
}

export function Copy({ text, children = "Copy", class: look = "button" }) {
  const [done, setDone] = useState(false);
  useEffect(() => {
    const timer = done && setTimeout(() => setDone(false), 1500);
    return () => clearTimeout(timer);
  }, [done]);
  return html`<button class=${look} onClick=${() => copy(text).then(() => setDone(true))}>
    ${done ? "Copied" : children}
  </button>`;
}

export function useNow(every = 1000) {
  const [now, setNow] = useState(Date.now());
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), every);
    return () => clearInterval(timer);
  }, [every]);
  return now;
}

// Find the visible rows of a long list: [ref, first, last]. Attach the ref to the list, inside an
// element of class "scroll". Padding stands in for the other rows.
export function useWindow(count, height, max = 60) {
  const list = useRef(null);
  const [[first, shown], setSeen] = useState([0, Math.min(max, 40)]);
  useLayoutEffect(() => {
    const scroller = list.current?.closest(".scroll");
    if (!scroller) return undefined;
    const look = () => {
      if (!list.current) return;
      const above =
        scroller.getBoundingClientRect().top - list.current.getBoundingClientRect().top;
      const visible = Math.ceil(scroller.clientHeight / height) + 1;
      const spare = Math.max(0, Math.min(10, Math.floor((max - visible) / 2)));
      const from = Math.max(
        0,
        Math.min(Math.floor(above / height), count - visible) - spare,
      );
      const next = [from, visible + 2 * spare];
      setSeen((seen) => (seen[0] === next[0] && seen[1] === next[1] ? seen : next));
    };
    look();
    const sizes = new ResizeObserver(look);
    sizes.observe(scroller);
    scroller.addEventListener("scroll", look, { passive: true });
    return () => {
      sizes.disconnect();
      scroller.removeEventListener("scroll", look);
    };
  }, [count, height, max]);
  const from = Math.min(first, count);
  return [list, from, Math.min(count, from + shown)];
}

// Keyboard shortcut handlers. The most recently mounted takes precedence.
const listeners = [];
export const keyboard = {
  get on() {
    return localStorage.getItem("kvd-keys") !== "off";
  },
  set on(value) {
    localStorage.setItem("kvd-keys", value ? "on" : "off");
  },
};

// While mounted, call `actions[key]` for keys pressed outside input fields. A two-key sequence is
// written "g k".
export function useKeys(actions) {
  const newest = useRef(actions);
  newest.current = actions;
  // useEffect would run after the next paint, and keys pressed until then would be lost.
  useLayoutEffect(() => {
    listeners.unshift(newest);
    return () => listeners.splice(listeners.indexOf(newest), 1);
  }, []);
}

let before = "";
addEventListener("keydown", (event) => {
  const typing = event.target.closest?.("input, textarea, select, dialog");
  if (typing || event.ctrlKey || event.altKey || event.metaKey || !keyboard.on) return;
  const names = before ? [`${before} ${event.key}`, event.key] : [event.key];
  before = event.key === "g" ? "g" : "";
  for (const name of names) {
    const action = listeners.map((actions) => actions.current[name]).find(Boolean);
    if (action) {
      event.preventDefault();
      before = "";
      action(event);
      return;
    }
  }
});
