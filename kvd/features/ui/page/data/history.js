// The history of a v3 key or prefix, in pages of revisions.
//
// The member finds a prefix's changes by reading all changes, newest first, and only
// so many for one request. It also rejects a request that includes an unreadable key.
// A page is therefore the result of a scan, which has a cursor in each readable range
// and always advances the one that is furthest behind.

import { decodeValue } from "../lib/bytes.js";
import { keyFields, listChanges, readRevision, sizeOf } from "./changes.js";
import { forbidden } from "./http.js";
import { session } from "./session.js";
import { rangeOf, readableParts } from "./v3.js";

/**
 * Which changes to list. All bounds are inclusive, and optional.
 *
 * @typedef {object} HistoryFilter
 * @property {string} below A prefix, or one key if it `isExact`.
 * @property {boolean} [isExact]
 * @property {string} [user] A revision without a stamp matches no user.
 * @property {number} [since] In milliseconds since the epoch, like `until`.
 * @property {number} [until]
 * @property {number} [newest] A revision, like `oldest`.
 * @property {number} [oldest]
 */

/**
 * What one revision did to the keys of a filter.
 *
 * @typedef {object} Revision
 * @property {number} index
 * @property {Stamp} [stamp]
 * @property {Change} first The first of its changes.
 * @property {number} count How many keys it changed, or at least if it `isCut`.
 * @property {boolean} [isCut]
 * @property {Set<string>} actions Those of all its changes.
 */

/**
 * @typedef {object} HistoryPage
 * @property {Revision[]} revisions All that match from `newest` back to `oldest`.
 * @property {number} newest
 * @property {number} oldest
 * @property {"reading" | "more" | "compaction" | "start" | "rejected"} end What follows
 *   the oldest revision. "start" is that of the filter, or else of the store.
 * @property {number} compacted The revision of the last compaction, or 0.
 * @property {boolean} [isWidened] Whether wrong clocks have moved `since` back.
 * @property {string} [reason] Why the member has rejected `until`.
 */

const PAGE_REVISIONS = 50;
const PAGE_VALUE_BYTES = 4_000_000;
// A page also ends after this many changes, which the filter by user may all leave out.
const PAGE_LISTED_CHANGES = 50_000;
const COUNTED_KEYS_MAX = 2000;
const REQUEST_CHANGES_MAX = 1000;
const MEAN_VALUE_BYTES_MAX = 100_000;

/** Convert a result of `listChanges` to a Change, as in watch.js. */
const toChange = ({ path, index, kv, previous }) => ({
  path,
  index,
  action: kv ? "put" : "delete",
  version: kv?.version,
  before: previous && decodeValue(previous.binary),
  after: kv && decodeValue(kv.binary),
  isBeforeLost: !previous && kv?.version !== 1,
});

const valueBytesOf = ({ first: { before, after } }) =>
  (before?.size ?? 0) + (after?.size ?? 0);

/** Move the end of a page up if it has more than `size` revisions, or large values. */
function fitted(page, size) {
  let bytes = 0;
  for (const [position, revision] of page.revisions.entries()) {
    if (position === size || bytes >= PAGE_VALUE_BYTES) {
      const revisions = page.revisions.slice(0, position);
      return { ...page, revisions, oldest: revision.index + 1, end: "more" };
    }
    bytes += valueBytesOf(revision);
  }
  return page;
}

/** Reads one HistoryPage in steps. A step that has failed can be repeated. */
class Scan {
  #filter;
  #options;
  #bounds;
  /** The `range` and the `next` request of each readable part that has more changes. */
  #cursors;
  /** The Revisions that a cursor may still add to, by their indexes. */
  #unfinished = new Map();
  #finished = [];
  #listedChanges = 0;

  /** `bounds` is the result of `readBounds`. */
  constructor(filter, options, bounds) {
    this.#filter = filter;
    this.#options = options;
    this.#bounds = bounds;
    const { newest, oldest, compacted } = bounds;
    // A key's version that has survived a compaction is listed from that revision.
    const next = { max_revision: Math.max(newest, compacted) };
    const parts = newest < oldest ? [] : readableParts(rangeOf(filter));
    this.#cursors = parts.map((range) => ({ range, next }));
  }

  /** The page so far. */
  get page() {
    const { newest, oldest, compacted } = this.#bounds;
    const page = { ...this.#bounds, revisions: [...this.#finished] };
    if (!this.#cursors.length) {
      const end = compacted >= oldest ? "compaction" : "start";
      return fitted({ ...page, end }, this.#options.size);
    }
    const isSpent =
      this.#listedChanges >= PAGE_LISTED_CHANGES && this.#position < newest;
    const end = isSpent ? "more" : "reading";
    return fitted({ ...page, oldest: this.#position + 1, end }, this.#options.size);
  }

  /** The newest revision that has not been read in all parts. */
  get #position() {
    return this.#cursors[0]?.next.max_revision ?? 0;
  }

  /** Send one request. */
  async step(context) {
    const [cursor] = this.#cursors;
    if (!cursor) return;
    const { size, withValues } = this.#options;
    const request = {
      ...keyFields(cursor.range),
      ...cursor.next,
      min_revision: this.#bounds.oldest,
      // Most pages need one small request, and the others get ever larger ones.
      limit: Math.min(size + 1 + this.#listedChanges, REQUEST_CHANGES_MAX),
      keys_only: !withValues,
      prev_kv: withValues,
    };
    const { changes, compacted, next } = await listChanges(request, context);
    this.#bounds = { ...this.#bounds, compacted };
    this.#listedChanges += changes.length;
    for (const change of changes) this.#add(change);
    cursor.next = next && this.#skipHugeRevision(next);
    this.#cursors = this.#cursors
      .filter((other) => other.next)
      .sort((a, b) => b.next.max_revision - a.next.max_revision);
    this.#finishRevisions();
  }

  #add(change) {
    const { index, stamp, kv } = change;
    if (!this.#unfinished.has(index)) {
      const first = toChange(change);
      this.#unfinished.set(index, {
        index,
        stamp,
        first,
        count: 0,
        actions: new Set(),
      });
    }
    const revision = this.#unfinished.get(index);
    revision.count += 1;
    revision.actions.add(kv ? "put" : "delete");
  }

  /** One deletion can have a million keys, which are not worth a download to count. */
  #skipHugeRevision(next) {
    const revision = this.#unfinished.get(next.max_revision);
    if (!revision || revision.count < COUNTED_KEYS_MAX) return next;
    revision.isCut = true;
    return { max_revision: revision.index - 1 };
  }

  #finishRevisions() {
    const finished = [...this.#unfinished.values()]
      .filter(({ index }) => index > this.#position)
      .sort((a, b) => b.index - a.index);
    for (const revision of finished) {
      this.#unfinished.delete(revision.index);
      if (this.#matches(revision)) this.#finished.push(revision);
    }
  }

  #matches({ index, stamp }) {
    const { user, since, isExact } = this.#filter;
    if (user && stamp?.user !== user) return false;
    if (index > this.#bounds.compacted) return true;
    // This version has survived the compaction, so it can be of any age.
    const isTooOld = stamp && stamp.time < since;
    return Boolean(isExact) && index <= this.#bounds.newest && !isTooOld;
  }
}

/** Convert a filter's times to revisions, as the fields of an empty HistoryPage. */
async function readBounds(filter, context) {
  const [part] = readableParts(rangeOf(filter));
  if (!part) throw forbidden(filter.below);
  const request = {
    ...keyFields(part),
    min_revision: filter.oldest,
    since_ms: filter.since,
    until_ms: filter.until,
  };
  const { newest, oldest, compacted, isWidened } = await listChanges(request, context);
  return {
    newest: Math.min(newest, filter.newest ?? newest),
    oldest,
    compacted,
    isWidened,
    revisions: [],
  };
}

/** Return whether a compaction at this revision has discarded some of a page. */
const isCompacted = (page, compacted) =>
  compacted > page.compacted && compacted >= page.oldest;

/** Return a finished `page` with the revisions that have followed it. */
async function updatePage(page, filter, options, context) {
  const bounds = await readBounds(filter, context);
  const isReusable = page.end !== "rejected" && !isCompacted(page, bounds.compacted);
  const oldest = isReusable ? page.newest + 1 : bounds.oldest;
  // A member that lags behind has nothing to add.
  if (isReusable && bounds.newest < oldest) return page;
  const scan = new Scan(filter, options, { ...bounds, oldest });
  while (scan.page.end === "reading") await scan.step(context);
  const added = scan.page;
  if (!isReusable || added.end !== "start") return added;
  const revisions = [...added.revisions, ...page.revisions];
  return fitted({ ...page, newest: added.newest, revisions }, options.size);
}

/** Take one more step of the `scan` for a first page, or else start one. */
async function continuePage(scan, filter, options, context) {
  const current = scan ?? new Scan(filter, options, await readBounds(filter, context));
  const { compacted } = current.page;
  await current.step(context);
  // The steps before a compaction may have read changes that no longer exist.
  if (current.page.compacted !== compacted) return restarted(current.page);
  return { ...current.page, scan: current.page.end === "reading" && current };
}

const restarted = (page) => ({
  ...page,
  revisions: [],
  oldest: page.newest + 1,
  end: "reading",
  scan: undefined,
});

/**
 * Return the source of the newest HistoryPage of a HistoryFilter.
 *
 * The page stays as it is until a compaction reaches it, or until it is refreshed or
 * `isBehind`. Then it gains the revisions that are new.
 *
 * @param {object} [options]
 * @param {number} [options.size] The most revisions on a page.
 * @param {boolean} [options.withValues] Whether the Changes have their values.
 * @param {(page: HistoryPage, ageMs: number) => boolean} [options.isBehind]
 */
export function historySource(filter, { isBehind, ...chosen } = {}) {
  const options = { size: PAGE_REVISIONS, withValues: false, ...chosen };
  return {
    key: ["v3", "history", filter, options],
    keepMs: 0,
    isPartial: (page) => page.end === "reading",
    isOutdated: (page, ageMs) =>
      isCompacted(page, session.status?.compact_revision) ||
      Boolean(isBehind?.(page, ageMs)),
    async load(context, page) {
      try {
        return page && page.end !== "reading"
          ? await updatePage(page, filter, options, context)
          : await continuePage(page?.scan, filter, options, context);
      } catch (error) {
        if (error.code !== "compacted") throw error;
        // The member gives this code to any revision or time that it cannot read.
        if (page?.scan) return restarted(page);
        if (!/ that time/.test(error.message)) throw error;
        return { revisions: [], end: "rejected", reason: error.message };
      }
    },
  };
}

/**
 * Return the source of the first `length` Changes of a Revision on a HistoryPage, with
 * their values. Large values make the list shorter.
 */
export const revisionSource = (filter, { index }, { compacted }, length) => ({
  key: ["v3", "revision", rangeOf(filter), index, index <= compacted, length],
  lane: "detail",
  keepMs: 0,
  isOutdated: () => false,
  async load(context) {
    const request = { limit: length, max_revision: Math.max(index, compacted) };
    const changes = [];
    let bytes = 0;
    for await (const page of readRevision(rangeOf(filter), index, request, context)) {
      changes.push(...page.changes);
      bytes += sizeOf(page.changes);
      if (changes.length >= length || bytes > length * MEAN_VALUE_BYTES_MAX) break;
    }
    return changes.slice(0, length).map(toChange);
  },
});
