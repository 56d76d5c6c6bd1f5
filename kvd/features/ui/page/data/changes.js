// The changes of v3 keys, with the time, the user and the cause of each revision.

import { binaryOf, textOf } from "../lib/bytes.js";
import { useMemo } from "../lib/preact.js";
import { callV3 } from "./gateway.js";
import { useQuery } from "./query.js";
import {
  decodeKv,
  isBefore,
  keyRange,
  rangeFields,
  rangeOf,
  readableParts,
} from "./v3.js";

/**
 * Who made a revision, and when. Those from before feature level 10 have no stamp.
 *
 * @typedef {object} Stamp
 * @property {number} time In milliseconds, by the proposing member's clock.
 * @property {string} user Empty without authentication, and for an expiry.
 * @property {"WRITE" | "REVOCATION" | "EXPIRY"} cause
 */

const STAMPED_CHANGES = 200;
const KEPT_STAMPS = 5000;

function decodeChange(change) {
  const { key, revision, kv, prev_kv: previous } = change;
  const { time_ms: time, user = "", cause = "WRITE" } = change;
  return {
    path: textOf(atob(key)),
    index: Number(revision),
    kv: kv && decodeKv(kv),
    previous: previous && decodeKv(previous),
    stamp: time === undefined ? undefined : { time: Number(time), user, cause },
  };
}

/** Return the fields that name a range. The member finds a single key's much faster. */
export const keyFields = ([start, end]) =>
  start && end === keyRange(start)[1]
    ? { key: btoa(start) }
    : rangeFields([start, end]);

/**
 * Read one page of a ListChangesRequest, as `{changes, next}` with the listing's bounds
 * `{newest, oldest, compacted, isWidened}`.
 *
 * A change is `{path, index, kv, previous, stamp}`, and the newest comes first. `next`
 * has the fields that request the following page, if there is one. By default, this
 * reads the member's own copy, which works without a quorum.
 */
export async function listChanges(request, context) {
  const page = await callV3("kvd/changes", { serializable: true, ...request }, context);
  const { next_revision: nextRevision, next_skip: skip } = page;
  return {
    changes: (page.changes ?? []).map(decodeChange),
    next: nextRevision && { max_revision: Number(nextRevision), skip },
    newest: Number(page.max_revision),
    oldest: Number(page.min_revision),
    compacted: Number(page.compact_revision ?? 0),
    isWidened: Boolean(page.since_widened),
  };
}

/** Yield all pages of a ListChangesRequest for each readable part of a range. */
export async function* listAllChanges(range, request, context) {
  for (const part of readableParts(range)) {
    let next = {};
    while (next) {
      const message = { ...keyFields(part), ...request, ...next };
      const page = await listChanges(message, context);
      yield page;
      next = page.next;
    }
  }
}

/** Like `listAllChanges`, for one revision and with the previous values. */
export function readRevision(range, revision, request, context) {
  const fields = { min_revision: revision, max_revision: revision, prev_kv: true };
  return listAllChanges(range, { ...fields, ...request }, context);
}

/** Return the bytes of the old and the new values in some results of `listChanges`. */
export const sizeOf = (changes) =>
  changes
    .flatMap(({ kv, previous }) => [kv, previous])
    .reduce((sum, side) => sum + (side?.binary.length ?? 0), 0);

/** Read the Stamp of the first of these Changes, and of others that are close to it. */
async function readStamps(filter, changes, context) {
  const [newest] = changes;
  const key = binaryOf(newest.path);
  const part = readableParts(rangeOf(filter)).find(([, end]) => isBefore(key, end));
  const stamps = new Map([[newest.index, undefined]]);
  if (!part) return stamps;
  const request = {
    ...keyFields(part),
    min_revision: changes.at(-1).index,
    max_revision: newest.index,
    limit: STAMPED_CHANGES,
    keys_only: true,
  };
  try {
    const page = await listChanges(request, context);
    for (const { index, stamp } of page.changes) stamps.set(index, stamp);
    return stamps;
  } catch (error) {
    if (error.code !== "compacted") throw error;
    return new Map(changes.map(({ index }) => [index, undefined]));
  }
}

/**
 * Load the stamps of the Changes that a watch of a `filter` has delivered, which it
 * does not report. Returns a Map from revisions to their Stamps.
 *
 * Pass only the visible changes, newest first, so that a busy store costs no more.
 */
export function useStamps(filter, changes) {
  const identity = useMemo(Math.random, [filter.below, filter.isExact]);
  const missingFrom = (stamps) => changes.filter(({ index }) => !stamps.has(index));
  const source = {
    key: ["v3", "stamps", identity],
    lane: "detail",
    isOutdated: (stamps) => missingFrom(stamps).length > 0,
    async load(context, previous = new Map()) {
      const stamps = new Map([...previous].slice(-KEPT_STAMPS));
      while (missingFrom(stamps).length > 0) {
        const found = await readStamps(filter, missingFrom(stamps), context);
        for (const [index, stamp] of found) stamps.set(index, stamp);
      }
      return stamps;
    },
  };
  return useQuery(changes.length > 0 && source).data ?? new Map();
}
