// Keeps the user's place: the scroll position after Back, and the keyboard focus.

import { viewState } from "../lib/paths.js";
import { useEventListener, useLayoutEffect, useRef } from "../lib/preact.js";

// The list of events has other rows after Back, and finds its position by itself.
const SCROLLERS = "main.screen, main .scroll:not(.log)";
const RESTORE_MS = 5000;
const RESTORE_STEP_MS = 50;
const USER_EVENTS = ["wheel", "pointerdown", "keydown"];

/** Scroll to `tops`, by class name. Return whether the content was long enough. */
function scrollTo(tops) {
  const scrollers = [...document.querySelectorAll(SCROLLERS)];
  const results = Object.entries(tops).map(([className, top]) => {
    const scroller = scrollers.find((element) => element.className === className);
    scroller?.scrollTo({ top });
    return Math.abs((scroller?.scrollTop ?? 0) - top) < 1;
  });
  return results.every(Boolean);
}

/** Restore the scroll positions of a view that the user returns to, as it loads. */
export function useScrollRestoration(hash) {
  useLayoutEffect(() => {
    const view = viewState();
    const wanted = { ...view.tops };
    const listeners = new AbortController();
    const options = { capture: true, passive: true, signal: listeners.signal };
    const deadline = performance.now() + RESTORE_MS;
    const timer = setInterval(() => {
      if (scrollTo(wanted) || performance.now() > deadline) clearInterval(timer);
    }, RESTORE_STEP_MS);
    const record = ({ target }) => {
      if (!target.matches?.(SCROLLERS)) return;
      view.tops = { ...view.tops, [target.className]: target.scrollTop };
    };
    addEventListener("scroll", record, options);
    for (const type of USER_EVENTS) {
      addEventListener(type, () => clearInterval(timer), options);
    }
    return () => {
      listeners.abort();
      clearInterval(timer);
    };
  }, [hash]);
}

/** Focus a `region`, by default the screen's content, or its `autofocus` element. */
export function focusContent(region) {
  const container = region?.isConnected
    ? region
    : (document.querySelector("main article") ?? document.querySelector("main"));
  const field = container.querySelector("[autofocus]");
  if (!field) container.tabIndex = -1;
  (field ?? container).focus({ preventScroll: !field });
}

/** If the focused element is removed, focus its part of the page instead. */
export function useKeptFocus() {
  const last = useRef(null);
  useEventListener(window, "focusin", ({ target }) => {
    last.current = { target, region: target.closest?.("dialog, article, main, .bar") };
  });
  useLayoutEffect(() => {
    const observer = new MutationObserver(() => {
      const { target, region } = last.current ?? {};
      const isLost = document.activeElement === document.body && !target?.isConnected;
      if (target && isLost) focusContent(region);
    });
    observer.observe(document.body, { childList: true, subtree: true });
    return () => observer.disconnect();
  }, []);
}
