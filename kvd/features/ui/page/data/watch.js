// Watches that resume after any interruption.

import { useLayoutEffect, useState } from "../lib/preact.js";
import { isFinal } from "./http.js";
import { stores } from "./keys.js";
import { estimateCpuMs } from "./query.js";

/**
 * @typedef {object} Change
 * @property {string} path
 * @property {number} index
 * @property {string} action The API's name for the change.
 * @property {"created" | "set" | "deleted" | "expired"} kind
 * @property {{size: number, text?: string}} [before] The previous value, if any.
 * @property {{size: number, text?: string}} [after] The new value, if any.
 * @property {boolean} [isBeforeLost] Whether there was a previous value that is not
 *   known, because it was compacted or not requested.
 */

/** v2 has no listing of changes, so a screen replays this many indexes instead. */
export const V2_REPLAYED = 200;

const RECONNECT_MS = 1000;
const RECONNECT_AFTER_REJECTION_MS = 5000;
const CONNECTING = { state: "connecting" };
const LIVE = { state: "live" };

// A watch may use this share of a core on the member, and exceed it by one burst.
const CPU_SHARE = 0.025;
const BURST_CPU_MS = 1500;
const CPU_MS_PER_UPDATE = 0.1;

/** A token bucket for the estimated cost of a watch. */
class WatchBudget {
  traffic = { requests: 0, bytes: 0 };
  #leftMs = BURST_CPU_MS;
  #chargedAt = performance.now();

  get isExhausted() {
    return this.#leftMs < 0;
  }

  /** Charge one update, and the traffic since the last one. */
  chargeUpdate() {
    const earnedMs = (performance.now() - this.#chargedAt) * CPU_SHARE;
    const costMs = CPU_MS_PER_UPDATE + estimateCpuMs(this.traffic);
    this.#leftMs = Math.min(BURST_CPU_MS, this.#leftMs + earnedMs - costMs);
    this.#chargedAt = performance.now();
    Object.assign(this.traffic, { requests: 0, bytes: 0 });
  }
}

class Watch {
  /** Null once the user has chosen to watch at any cost. */
  #budget = new WatchBudget();
  #target;
  #cursor;
  #onStatus;
  #connection = null;
  #timer = null;

  constructor(target, onStatus) {
    this.#target = target;
    this.#cursor = { after: Math.max(0, target.after) };
    this.#onStatus = onStatus;
  }

  /** Reconnect, unless the tab is hidden: all tabs share six connections per host. */
  restart = () => {
    if (this.#budget?.isExhausted) return;
    this.stop();
    this.#onStatus(CONNECTING);
    if (!document.hidden) this.#connect();
  };

  stop() {
    clearTimeout(this.#timer);
    this.#connection?.abort();
  }

  #pause() {
    const resume = () => {
      this.#budget = null;
      this.restart();
    };
    this.stop();
    this.#onStatus({ state: "paused", currentAt: Date.now(), resume });
  }

  async #connect() {
    this.#connection = new AbortController();
    const { signal } = this.#connection;
    const error = await this.#deliverUpdates(signal).catch((reason) => reason);
    if (signal.aborted) return;
    this.stop();
    const isRetrying = !(error && isFinal(error));
    this.#onStatus(
      error
        ? { state: "failed", error, isRetrying, refresh: this.restart }
        : CONNECTING,
    );
    if (!isRetrying) return;
    const delayMs = error?.status ? RECONNECT_AFTER_REJECTION_MS : RECONNECT_MS;
    this.#timer = setTimeout(() => this.#connect(), delayMs);
  }

  async #deliverUpdates(signal) {
    const { root, onChanges, onMissed } = this.#target;
    const context = { signal, traffic: this.#budget?.traffic };
    const updates = stores[root].watch(this.#target, this.#cursor, context);
    for await (const { isLive, changes, missedUntil } of updates) {
      if (signal.aborted) return;
      this.#budget?.chargeUpdate();
      if (this.#budget?.isExhausted) {
        this.#pause();
        return;
      }
      if (isLive) this.#onStatus(LIVE);
      else if (!changes) onMissed(missedUntil);
      else if (changes.length) onChanges(changes);
    }
  }
}

/**
 * Watch a path while `target` is given, and start over when `identity` changes.
 *
 * @param {object} [target]
 * @param {"v2" | "v3"} target.root
 * @param {string} target.path
 * @param {number} target.after Changes after this index are reported.
 * @param {boolean} [target.recursive]
 * @param {boolean} [target.isPartial] Whether a v2 path may end inside a name.
 * @param {boolean} [target.withPrevious] Whether v3 changes need their `before`.
 * @param {boolean} [target.withBytes] Whether v2 changes need their whole values.
 * @param {(changes: Change[]) => void} target.onChanges
 * @param {(index: number) => void} target.onMissed The member has discarded the
 *   changes up to this index.
 * @returns {{state: "connecting" | "live" | "failed" | "paused"}} A failed watch has
 *   `error`, `isRetrying` and `refresh`, like a query. One that has exceeded its budget
 *   is paused, and has `currentAt` and `resume`.
 */
export function useWatch(target, identity) {
  const [status, setStatus] = useState(CONNECTING);
  useLayoutEffect(() => {
    setStatus(CONNECTING);
    if (!target) return undefined;
    const watch = new Watch(target, setStatus);
    watch.restart();
    document.addEventListener("visibilitychange", watch.restart);
    return () => {
      document.removeEventListener("visibilitychange", watch.restart);
      watch.stop();
    };
  }, [identity, Boolean(target)]);
  return status;
}
