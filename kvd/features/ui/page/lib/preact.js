// Preact with htm templates, and hooks for timers and events.

import htm from "../vendor/htm.js";
import { h, render } from "../vendor/preact.js";
import {
  useEffect,
  useLayoutEffect,
  useMemo,
  useRef,
  useState,
} from "../vendor/preact-hooks.js";

export { render, useEffect, useLayoutEffect, useMemo, useRef, useState };

/** The tag of all templates. It drops line breaks next to a tag or an expression. */
export const html = htm.bind(h);

/** Return the current time in milliseconds, and render again every second. */
export function useNow() {
  const [, setTick] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => setTick((tick) => tick + 1), 1000);
    return () => clearInterval(timer);
  }, []);
  return Date.now();
}

/** Return a ref to the latest render's `value`, for callbacks that outlive a render. */
export function useLatest(value) {
  const latest = useRef(value);
  latest.current = value;
  return latest;
}

/**
 * Return a timer that calls `action` after `delayMs`, unless the component unmounts.
 *
 * `start` leaves a running timer alone, which throttles. `restart` debounces.
 */
export function useTimer(action, delayMs) {
  const latestAction = useLatest(action);
  const timer = useMemo(() => {
    let id = null;
    const cancel = () => {
      clearTimeout(id);
      id = null;
    };
    const start = () => {
      id ??= setTimeout(() => {
        id = null;
        latestAction.current();
      }, delayMs);
    };
    const restart = () => {
      cancel();
      start();
    };
    return { start, restart, cancel };
  }, [delayMs]);
  useLayoutEffect(() => timer.cancel, [timer]);
  return timer;
}

/** Call `listener` for the events of `target` while the component is mounted. */
export function useEventListener(target, type, listener) {
  const latestListener = useLatest(listener);
  useLayoutEffect(() => {
    const forward = (event) => latestListener.current(event);
    target.addEventListener(type, forward);
    return () => target.removeEventListener(type, forward);
  }, [target, type]);
}
