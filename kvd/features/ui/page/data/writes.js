// Writes to the v2 and v3 stores. They are never retried. They are conditional, so a
// concurrent change is reported and not overwritten. The exception is a forced
// deletion. The v2 API has no condition for a directory, so that is counted again.

import { binaryOf, hexOf } from "../lib/bytes.js";
import { parentOf, topOf } from "../lib/paths.js";
import { useLayoutEffect, useState } from "../lib/preact.js";
import { callV3 } from "./gateway.js";
import { ApiError, isFinal } from "./http.js";
import { secondsLeft, stores } from "./keys.js";
import { refreshQueries } from "./query.js";
import { countContents, requestV2 } from "./v2.js";
import { prefixRange, rangeFields } from "./v3.js";

/**
 * The result of a write. After "conflict" or "rejected", it has had no effect.
 *
 * @typedef {object} Outcome
 * @property {"applied" | "conflict" | "rejected" | "unknown"} state
 * @property {string} [message] Why the write was rejected, or its result is unknown.
 * @property {string} [parent] After a deletion, the nearest remaining directory.
 */

/** What a form says if editing has timed out. */
export const EDITING_ENDED =
  "Editing is disabled again. " +
  "Enable it in the top bar to continue; your draft is kept.";

/** What a form says if the outcome of its write is unknown. */
export const OUTCOME_UNKNOWN = "The change may or may not have been applied.";

/** For writes. No data arrives during an upload, which is long on a slow link. */
export const WRITE_CONTEXT = { silenceMs: 60_000 };
const FORM = { "Content-Type": "application/x-www-form-urlencoded" };
const NOT_EMPTY = "This directory has hidden or new keys. Cancel, or delete them too.";

async function writeV2(method, path, params, body) {
  const response = await requestV2(
    path,
    { method, params, body, headers: FORM },
    WRITE_CONTEXT,
  );
  // A proxy's login page can also have status 200.
  await response.json();
}

async function transact(compare, operation) {
  const message = { compare: [{ target: "MOD", ...compare }], success: [operation] };
  const { succeeded } = await callV3("kv/txn", message, WRITE_CONTEXT);
  if (!succeeded) throw new ApiError(412, "conflict", "The comparison failed.");
}

function putV2({ path, binary, base, ttl, isDirectory }) {
  if (isDirectory) {
    return writeV2("PUT", path, { dir: true, prevExist: "false", ttl: ttl || null });
  }
  const condition = base ? { prevIndex: base.modified } : { prevExist: "false" };
  const keptTtl =
    base?.countdown && Math.max(1, Math.ceil(secondsLeft(base.countdown)));
  const value = binary.replace(/[^\w.~-]/g, (byte) => `%${hexOf(byte)}`);
  return writeV2(
    "PUT",
    path,
    { ...condition, ttl: (ttl ?? keptTtl) || null },
    `value=${value}`,
  );
}

async function leaseFields({ base, ttl }) {
  if (ttl === null && base?.lease) return { ignore_lease: true };
  if (!ttl) return {};
  try {
    const { ID } = await callV3("lease/grant", { TTL: String(ttl) }, WRITE_CONTEXT);
    return { lease: ID };
  } catch (error) {
    throw new ApiError(error.status, "not-sent", `Nothing was saved. ${error.message}`);
  }
}

/** Revoke a new lease, unless the write that seemed to fail has attached its key. */
async function revokeIfUnused(lease) {
  const { keys } = await callV3(
    "lease/timetolive",
    { ID: lease, keys: true },
    WRITE_CONTEXT,
  );
  if (!keys?.length) await callV3("lease/revoke", { ID: lease }, WRITE_CONTEXT);
}

async function putV3(write) {
  const key = btoa(binaryOf(write.path));
  const put = { key, value: btoa(write.binary), ...(await leaseFields(write)) };
  const revision = String(write.base?.modified ?? 0);
  try {
    await transact(
      { key, result: "EQUAL", mod_revision: revision },
      { request_put: put },
    );
  } catch (error) {
    // A lease that cannot be revoked still expires, and the write's error matters more.
    if (put.lease && outcomeOf(error).state !== "unknown") {
      await revokeIfUnused(put.lease).catch(() => {});
    }
    throw error;
  }
}

const isEmpty = ({ keys, directories }) => keys + directories === 0;

/** Return whether a v2 directory has outgrown its `shown` contents, or become a key. */
async function hasChanged(path, shown) {
  const now = await countContents(path, WRITE_CONTEXT);
  if (now.keys > shown.keys || now.directories > shown.directories) return true;
  if (!isEmpty(now)) return false;
  // The request that deletes a directory would also delete a key at its path.
  return (await stores.v2.readEntry(path, {}, WRITE_CONTEXT)).kind === "key";
}

async function checkContents(path, shown) {
  const isChanged = await hasChanged(path, shown).catch((error) => {
    throw new ApiError(
      error.status,
      "not-sent",
      `Nothing was deleted. ${error.message}`,
    );
  });
  if (isChanged) throw new ApiError(412, "conflict", "The directory has changed.");
}

async function deleteV2({ kind, path, contents, modified }, isForced) {
  if (kind !== "directory") {
    return writeV2("DELETE", path, { prevIndex: isForced ? null : modified });
  }
  if (contents && !isForced) await checkContents(path, contents);
  const recursive = isForced || !contents || !isEmpty(contents);
  return writeV2("DELETE", path, { dir: true, recursive });
}

function deleteV3({ kind, path, index, modified }, isForced) {
  const key = binaryOf(path);
  const range =
    kind === "directory" ? rangeFields(prefixRange(key)) : { key: btoa(key) };
  if (isForced) return callV3("kv/deleterange", range, WRITE_CONTEXT);
  const condition =
    kind === "directory"
      ? { result: "LESS", mod_revision: String(index + 1) }
      : { result: "EQUAL", mod_revision: String(modified) };
  return transact({ ...range, ...condition }, { request_delete_range: range });
}

/** Return the Outcome of a write that has thrown this ApiError. */
export function outcomeOf({ status, code, message }) {
  if (code === "not-empty") return { state: "conflict", message: NOT_EMPTY };
  if (code === "conflict" || code === "not-found") return { state: "conflict" };
  // A timeout, or a proxy's error, can follow a write that the cluster has applied.
  const isRejected = code === "not-sent" || (status >= 400 && status < 500);
  return { state: isRejected ? "rejected" : "unknown", message };
}

/**
 * Wait for the Outcome of a write. `hasEffect(entry)` recognizes the write's result.
 *
 * A browser silently repeats a request if a reused connection closes before the
 * response. The second copy then conflicts with the first, so a conflict needs a second
 * look.
 */
async function settle({ root, path }, request, hasEffect) {
  const outcome = await request.then(() => ({ state: "applied" }), outcomeOf);
  const isAffected = (query) =>
    !query.isManual || query.data.path === parentOf(root, path);
  refreshQueries((query) => query.source.key[0] === root && isAffected(query));
  if (outcome.state !== "conflict") return outcome;
  try {
    const entry = await stores[root].readEntry(path, {}, {});
    if (!hasEffect(entry)) return outcome;
    return { state: "unknown", message: "The member did not confirm the change." };
  } catch (error) {
    return isFinal(error) ? outcome : { state: "unknown", message: error.message };
  }
}

/** Return whether an Entry looks like the result of a `write` of `saveKey`. */
export function isResultOf(entry, { binary, base, ttl, sentAfter }) {
  if (entry.binary !== binary || entry.modified <= sentAfter) return false;
  if (ttl === null) return true;
  if (entry.lease) return ttl > 0 && entry.lease !== base?.lease;
  return entry.countdown ? entry.countdown.ttl <= ttl : ttl === 0;
}

/**
 * Write a key if it is unchanged, and return the Outcome.
 *
 * @param {object} write Has the `root`, the `path` and the `binary` value.
 * @param {Entry | null} write.base The key as the user saw it, or null to create it.
 * @param {number | null} write.ttl In seconds. 0 removes the TTL, and null keeps it.
 * @param {boolean} write.isDirectory Whether to create a v2 directory instead.
 * @param {number} write.sentAfter The store's index before the first attempt.
 */
export function saveKey(write) {
  const put = write.root === "v2" ? putV2 : putV3;
  return settle(write, put(write), (entry) => isResultOf(entry, write));
}

/** Return the nearest directory above a path. One in v3 ends with its last key. */
async function findParent({ root, path }) {
  const parent = parentOf(root, path);
  if (root === "v2" || parent === topOf(root)) return parent;
  const entry = await stores[root].readEntry(parent, {}, {}).catch(() => null);
  return entry?.kind === "missing" ? findParent({ root, path: parent }) : parent;
}

/**
 * Delete an Entry, and return the Outcome. Unless the deletion `isForced`, the Entry
 * must be unchanged, and a v2 directory must not have outgrown its `contents`.
 */
export async function deleteEntry(entry, { isForced }) {
  const remove = entry.root === "v2" ? deleteV2 : deleteV3;
  const isGone = ({ kind }) => kind === "missing";
  const outcome = await settle(entry, remove(entry, isForced), isGone);
  if (outcome.state !== "applied") return outcome;
  return { ...outcome, parent: await findParent(entry) };
}

/**
 * Track a form's write as `[write, run]`. `run` takes the promise of an Outcome.
 *
 * `write` is that Outcome, or has the state "idle" or "pending". `onSettled` also gets
 * the Outcome, unless the user has left the form.
 */
export function useWrite(onSettled) {
  const [write, setWrite] = useState({ state: "idle" });
  useLayoutEffect(() => {
    if (write.state !== "idle" && write.state !== "pending") onSettled(write);
  }, [write]);
  const run = async (outcome) => {
    setWrite({ state: "pending" });
    setWrite(await outcome);
  };
  return [write, run];
}
