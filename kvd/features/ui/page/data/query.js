// Keeps the data on the screen current. A component names the sources that it shows,
// and one loop loads those that are missing, outdated or have failed.

import { useLayoutEffect, useMemo, useState } from "../lib/preact.js";
import { ApiError, isFinal } from "./http.js";

/**
 * How to load one piece of data. A component may create its sources on every render.
 *
 * @typedef {object} Source
 * @property {unknown[]} key Sources with equal keys share their data and requests.
 * @property {(context: Context, previous?: any) => Promise<any>} load Returns the data.
 *   It gets the data that it returned last, and passes `context` to its requests.
 * @property {(data: any, ageMs: number) => boolean} isOutdated
 * @property {(data: any) => boolean} [isPartial] Whether `load` should continue at
 *   once. A long job works in such steps, to show its progress and to resume after a
 *   failure.
 * @property {(data: any) => boolean} [isManual] Whether only `refresh` may reload it.
 * @property {(error: ApiError) => boolean} [retriesDenial] Whether to retry after this
 *   final error, which still discards the data.
 * @property {keyof LANES} [lane] By default, "content".
 * @property {number} [keepMs] How long the data stays cached while nothing uses it.
 */

// How many loads of each kind may run at once. The details of rows cannot hold up a
// list, and requests that wait for a leader cannot hold up those that need none.
const LANES = { session: 2, content: 2, detail: 3, leader: 3 };

const TICK_MS = 250;
const KEEP_MS = 30_000;
const RETRY_MS_MIN = 1000;
const RETRY_MS_MAX = 8000;
const OLD_MS = 5000;

// Reloads may use this share of a core on the member. Their cost is estimated from
// their traffic, because their duration would mostly measure the link.
const CPU_SHARE = 0.015;
const CPU_MS_PER_REQUEST = 1;
const BYTES_PER_CPU_MS = 10_000;

/** Estimate the CPU time that some traffic has cost the member. */
export const estimateCpuMs = ({ requests, bytes }) =>
  requests * CPU_MS_PER_REQUEST + bytes / BYTES_PER_CPU_MS;

// The browser's clock can be set back.
const elapsedSince = (time) => Math.abs(Date.now() - time);

/**
 * The state of one source. Components use `data`, `error`, the getters and `refresh`.
 */
class Query {
  /** @type {Source} */
  source;
  /** The last result. It survives a failure, unless that is final. */
  data;
  /** Why the last load failed. */
  error;
  /** When `data` arrived, and when it was last known to be current. */
  loadedAt = 0;
  currentAt = 0;
  /** When the last load ended, and when a component last used this query. */
  settledAt = 0;
  usedAt = 0;

  #controller = null;
  #failures = 0;
  #traffic = { requests: 0, bytes: 0 };
  // A load satisfies only the calls of `refresh` that were made before it started.
  #refreshesWanted = 0;
  #refreshesDone = 0;

  get lane() {
    return this.source.lane ?? "content";
  }

  get isLoading() {
    return this.#controller !== null;
  }

  get isPartial() {
    return this.data !== undefined && Boolean(this.source.isPartial?.(this.data));
  }

  get isManual() {
    return this.data !== undefined && Boolean(this.source.isManual?.(this.data));
  }

  /** Whether a call of `refresh` has yet to take effect. */
  get isRefreshing() {
    return this.#refreshesDone < this.#refreshesWanted;
  }

  /** Whether the query has failed, and will be tried again. */
  get isRetrying() {
    if (!this.error) return false;
    return !isFinal(this.error) || Boolean(this.source.retriesDenial?.(this.error));
  }

  /** @returns {"failed" | "loading" | "outdated" | "current"} */
  get state() {
    if (this.error) return "failed";
    if (this.data === undefined || this.isPartial) return "loading";
    const isOutdated = this.source.isOutdated(this.data, elapsedSince(this.loadedAt));
    return isOutdated ? "outdated" : "current";
  }

  /** The square root of a reload's cost in milliseconds. See `startDueQueries`. */
  get weight() {
    if (this.lane === "session" || this.isManual) return 0;
    return Math.sqrt(estimateCpuMs(this.#traffic));
  }

  /** Load the data again as soon as possible, whatever its state. */
  refresh = () => {
    this.#refreshesWanted += 1;
    notifyViews(this);
  };

  isDue(reloadPauseMs) {
    if (this.isLoading) return false;
    if (this.isRefreshing) return true;
    const idleMs = elapsedSince(this.settledAt);
    switch (this.state) {
      case "loading":
        return true;
      case "failed": {
        const backoffMs = RETRY_MS_MIN * 2 ** (this.#failures - 1);
        return this.isRetrying && idleMs >= Math.min(RETRY_MS_MAX, backoffMs);
      }
      case "outdated":
        return !this.isManual && idleMs >= Math.max(TICK_MS, reloadPauseMs);
      default:
        return false;
    }
  }

  async load() {
    this.#controller = new AbortController();
    const { signal } = this.#controller;
    const refreshes = this.#refreshesWanted;
    // The steps of one job add up to its cost.
    const traffic = this.isPartial ? this.#traffic : { requests: 0, bytes: 0 };
    const [result] = await Promise.allSettled([
      this.source.load({ signal, traffic }, this.data),
    ]);
    if (signal.aborted) return;
    this.#controller = null;
    this.#refreshesDone = refreshes;
    this.#traffic = traffic;
    this.settledAt = Date.now();
    if (result.status === "fulfilled") this.#succeed(result.value);
    else this.#fail(result.reason);
    notifyViews(this);
  }

  abort() {
    this.#controller?.abort();
    this.#controller = null;
  }

  #succeed(data) {
    this.data = data;
    this.error = undefined;
    this.loadedAt = this.settledAt;
    this.currentAt = this.settledAt;
    this.#failures = 0;
  }

  #fail(error) {
    this.error = error;
    this.#failures += 1;
    if (isFinal(error)) this.data = undefined;
    if (!(error instanceof ApiError)) reportError(error);
  }
}

// The queries by their serialized keys.
const cache = new Map();
// Maps the render function of each mounted component to its queries: those that it has
// `used`, and among them, those that it has `shown`.
const views = new Map();

const queriesOfViews = (kind) =>
  new Set([...views.values()].flatMap((view) => [...view[kind]]));

function notifyViews(query) {
  for (const [rerender, { used }] of views) {
    if (used.has(query)) rerender({});
  }
}

function evictUnusedQueries() {
  const used = queriesOfViews("used");
  for (const [id, query] of cache) {
    const keepMs = query.error ? 0 : (query.source.keepMs ?? KEEP_MS);
    if (used.has(query)) query.usedAt = Date.now();
    else if (elapsedSince(query.usedAt) >= keepMs) cache.delete(id);
  }
}

// A query of weight w costs w * w, and pauses for w * totalWeight / CPU_SHARE. All
// reloads together then use CPU_SHARE, and an expensive one barely delays cheap ones.
function startDueQueries(shown) {
  const freeSlots = { ...LANES };
  let totalWeight = 0;
  for (const query of shown) {
    const { state } = query;
    if (query.isLoading) freeSlots[query.lane] -= 1;
    if (state === "outdated") totalWeight += query.weight;
    if (state === "current") query.currentAt = Date.now();
  }
  const due = shown
    .filter((query) => query.isDue((query.weight * totalWeight) / CPU_SHARE))
    .sort((a, b) => a.settledAt - b.settledAt);
  for (const query of due) {
    if (freeSlots[query.lane] <= 0) continue;
    freeSlots[query.lane] -= 1;
    query.load();
  }
}

function tick() {
  const shown = document.hidden ? new Set() : queriesOfViews("shown");
  for (const query of cache.values()) {
    if (!shown.has(query)) query.abort();
  }
  evictUnusedQueries();
  startDueQueries([...shown]);
}

let isTickQueued = false;

/** Run the loop once all components have rendered. */
function tickSoon() {
  if (isTickQueued) return;
  isTickQueued = true;
  queueMicrotask(() => {
    isTickQueued = false;
    tick();
  });
}

setInterval(tick, TICK_MS);
document.addEventListener("visibilitychange", tick);

/**
 * Return two functions that map a Source to its Query, to be called during this render.
 *
 * `read` keeps the query current, while `peek` only keeps what it has. Unlike hooks,
 * both can be called in loops, and with sources that depend on the data of others.
 */
export function useQueries() {
  const [, rerender] = useState();
  const view = { used: new Set(), shown: new Set() };
  useLayoutEffect(() => {
    views.set(rerender, view);
    tickSoon();
  });
  useLayoutEffect(() => () => views.delete(rerender), []);
  const peek = (source) => {
    const id = JSON.stringify(source.key);
    const query = cache.get(id) ?? new Query();
    cache.set(id, query);
    query.source = source;
    view.used.add(query);
    return query;
  };
  const read = (source) => {
    const query = peek(source);
    view.shown.add(query);
    return query;
  };
  return { read, peek };
}

/** Return the Query of a Source, and keep it current. No source gives `{}`. */
export function useQuery(source) {
  const { read } = useQueries();
  return source ? read(source) : {};
}

/**
 * Return a query's data or, until that arrives, the last data of the same `subject`.
 */
export function useLastData(query, subject) {
  const last = useMemo(() => ({ data: undefined }), [subject]);
  const hasGivenUp = query.error && !query.isRetrying;
  if (query.data !== undefined || hasGivenUp) last.data = query.data;
  return last.data;
}

/** Refresh the queries that satisfy `predicate`, now or when they are next shown. */
export function refreshQueries(predicate) {
  for (const query of cache.values()) {
    if (predicate(query)) query.refresh();
  }
}

/** Discard the data and the requests of the queries that satisfy `predicate`. */
export function discardQueries(predicate) {
  for (const [id, query] of cache) {
    if (!predicate(query)) continue;
    query.abort();
    cache.delete(id);
    for (const { shown } of views.values()) shown.delete(query);
    notifyViews(query);
  }
}

const watchStatuses = new Set();

/** Include the status of a watch, if one is given, in `screenFreshness`. */
export function useReportedStatus(status) {
  useLayoutEffect(() => {
    const reported = { ...status };
    watchStatuses.add(reported);
    return () => watchStatuses.delete(reported);
  }, [status]);
}

/** Keep the page from saying "Live" while a list `isHoldingBack` new changes. */
export function useReportedPause(isHoldingBack) {
  const status = useMemo(
    () => (isHoldingBack ? { state: "paused", currentAt: Date.now() } : undefined),
    [isHoldingBack],
  );
  useReportedStatus(status);
}

/**
 * Summarize all that is on the screen. Old data was last current at the time `since`.
 *
 * @returns {{state: "failed" | "old" | "loading" | "live", since?: number,
 *   error?: ApiError}}
 */
export function screenFreshness() {
  const feeds = [...queriesOfViews("shown"), ...watchStatuses];
  const inState = (...states) => feeds.filter(({ state }) => states.includes(state));
  // A screen that says "Permission denied" is up to date.
  const failed = inState("failed").find(({ error }) => error.code !== "forbidden");
  if (failed) return { state: "failed", error: failed.error };
  const times = inState("outdated", "paused").map((feed) => feed.currentAt);
  const since = Math.min(Date.now(), ...times);
  if (elapsedSince(since) > OLD_MS) return { state: "old", since };
  return { state: inState("loading", "connecting").length ? "loading" : "live" };
}
