// The changes of v3 keys, with the time, the user and the cause of each revision.

import { binaryOf, textOf } from "../lib/bytes.js";
import { useMemo } from "../lib/preact.js";
import { callV3 } from "./gateway.js";
import { useQuery } from "./query.js";
import { decodeKv, isBefore, prefixRange, rangeFields, readableParts } from "./v3.js";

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

/**
 * Read one page of a ListChangesRequest, as `{changes, index, compacted, next}`.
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
    index: Number(page.max_revision),
    compacted: Number(page.compact_revision ?? 0),
    next: nextRevision && { max_revision: nextRevision, skip },
  };
}

/** Read the Stamp of the first of these Changes, and of others that are close to it. */
async function readStamps(prefix, changes, context) {
  const [newest] = changes;
  const key = binaryOf(newest.path);
  const part = readableParts(prefixRange(binaryOf(prefix))).find(([, end]) =>
    isBefore(key, end),
  );
  const stamps = new Map([[newest.index, undefined]]);
  if (!part) return stamps;
  const request = {
    ...rangeFields(part),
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
 * Load the stamps of the Changes that a watch of `prefix` has delivered, which a watch
 * does not report. Returns a Map from revisions to their Stamps.
 *
 * Pass only the visible changes, newest first, so that a busy store costs no more.
 */
export function useStamps(prefix, changes) {
  const identity = useMemo(Math.random, [prefix]);
  const missingFrom = (stamps) => changes.filter(({ index }) => !stamps.has(index));
  const source = {
    key: ["v3", "stamps", identity],
    lane: "detail",
    isOutdated: (stamps) => missingFrom(stamps).length > 0,
    async load(context, previous = new Map()) {
      const stamps = new Map([...previous].slice(-KEPT_STAMPS));
      while (missingFrom(stamps).length > 0) {
        const found = await readStamps(prefix, missingFrom(stamps), context);
        for (const [index, stamp] of found) stamps.set(index, stamp);
      }
      return stamps;
    },
  };
  return useQuery(changes.length > 0 && source).data ?? new Map();
}
