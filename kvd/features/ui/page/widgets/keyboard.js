import { useLayoutEffect, useRef } from "../lib/preact.js";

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
