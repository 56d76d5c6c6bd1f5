// The key editor, which writes through the v2 and v3 APIs. Every write is conditional, so a
// concurrent change is shown to the user instead of being overwritten.

import { binaryOf, hexOf } from "../lib/bytes.js";
import { ApiError } from "./http.js";
import { send } from "./v2.js";
import { call, prefixRange, rangeFields } from "./v3.js";

export const CONFLICT = "conflict";

// Explain the errors that mean something else for a write.
function writeFailed(error) {
  if (!error.status)
    throw new ApiError(
      0,
      error.code,
      "No response. The change may or may not have been applied.",
    );
  throw error.code === "not-found" && error.data.errorCode === 100
    ? new ApiError(error.status, CONFLICT, error.message)
    : error;
}

const FORM = { "Content-Type": "application/x-www-form-urlencoded" };
const v2 = (method, path, params, body) =>
  send(path, params, { method, headers: FORM, body }).catch(writeFailed);
const v3 = (method, message) => call(method, message).catch(writeFailed);

async function transact(compare, success) {
  const { succeeded } = await v3("kv/txn", { compare: [compare], success: [success] });
  if (!succeeded)
    throw new ApiError(412, CONFLICT, "Another client modified this key.");
}

const formEncode = (binary) =>
  "value=" + binary.replace(/[^\w.~-]/g, (byte) => `%${hexOf(byte)}`);

// Overwrite the value that has index `prevIndex`, or create the key if that is missing. `ttl` is in
// seconds, 0 for none. `keepLease` keeps a v3 key's lease.
export async function save({ root, path, binary, prevIndex, ttl, keepLease }) {
  if (root === "v2") {
    const condition = prevIndex ? { prevIndex } : { prevExist: "false" };
    return v2("PUT", path, { ...condition, ttl: ttl || null }, formEncode(binary));
  }
  const key = btoa(binaryOf(path));
  const lease =
    ttl && !keepLease
      ? { lease: (await v3("lease/grant", { TTL: String(ttl) })).ID }
      : {};
  const put = {
    key,
    value: btoa(binary),
    ...(keepLease ? { ignore_lease: true } : lease),
  };
  return transact(
    { key, target: "MOD", result: "EQUAL", mod_revision: String(prevIndex ?? 0) },
    { request_put: put },
  );
}

// Delete a directory, or a key if it still has index `modified`. A v3 directory must be unchanged
// since revision `index`; v2 has no such condition.
export async function remove({ root, path, dir, count, modified, index }) {
  if (root === "v2")
    return v2(
      "DELETE",
      path,
      dir ? { recursive: count > 0, dir: true } : { prevIndex: modified },
    );
  const key = btoa(binaryOf(path));
  const range = dir ? rangeFields(prefixRange(binaryOf(path))) : { key };
  const seen = dir
    ? { result: "LESS", mod_revision: String(index + 1) }
    : { result: "EQUAL", mod_revision: String(modified) };
  return transact(
    { ...range, target: "MOD", ...seen },
    { request_delete_range: range },
  );
}
