// The v3 store, as keys and directories.
//
// Keys are binary strings here, which sort like the store. A range is [start, end],
// with an `end` of null for no limit.

import { binaryOf, decodeValue, snapshotOf, textOf } from "../lib/bytes.js";
import { nameMatcher } from "../lib/matching.js";
import { childOf, isPrefix } from "../lib/paths.js";
import { callV3, watchV3 } from "./gateway.js";
import { forbidden } from "./http.js";
import { session, storeIndex } from "./session.js";

const PAGE_CHILDREN = 200;
const PAGE_REQUESTS = 20;
const SCAN_KEYS = 5000;

/** Return the range of the keys that start with `prefix`. */
export function prefixRange(prefix) {
  let last = prefix.length - 1;
  while (prefix[last] === "\xff") last -= 1;
  if (last < 0) return [prefix, null];
  const nextByte = String.fromCharCode(prefix.charCodeAt(last) + 1);
  return [prefix, prefix.slice(0, last) + nextByte];
}

/** Return the range of a single key. */
export const keyRange = (key) => [key, `${key}\0`];

/** Return the range of a filter: the prefix `below`, or that key if it `isExact`. */
export const rangeOf = ({ below, isExact }) =>
  (isExact ? keyRange : prefixRange)(binaryOf(below));

/** Return the fields that name a range in a request. */
export const rangeFields = ([start, end]) => ({
  key: btoa(start || "\0"),
  range_end: btoa(end ?? "\0"),
});

/** Return whether a key precedes the `end` of a range. */
export const isBefore = (key, end) => key !== null && (end === null || key < end);

/** Clip a range to what the user may read. The API rejects a request for any more. */
export function readableParts([start, end]) {
  if (start === null) return [];
  return session.me.read.v3
    .map(([from, to]) => [
      isBefore(from, start) ? start : from,
      isBefore(end, to) ? end : to,
    ])
    .filter(([from, to]) => isBefore(from, to));
}

/** Decode a KeyValue. Its `key` and its value, `binary`, are binary strings. */
export const decodeKv = (kv) => ({
  key: atob(kv.key),
  binary: atob(kv.value ?? ""),
  created: Number(kv.create_revision ?? 0),
  modified: Number(kv.mod_revision),
  version: Number(kv.version ?? 0),
  lease: kv.lease === "0" ? undefined : kv.lease,
});

/**
 * Read `{kvs, count, more, index}`. `options` are further fields of a RangeRequest.
 *
 * By default, this reads the member's own copy, which works without a quorum.
 */
export async function readRange(range, options, context) {
  const message = { ...rangeFields(range), serializable: true, ...options };
  const {
    header,
    kvs = [],
    count = 0,
    more,
  } = await callV3("kv/range", message, context);
  return {
    kvs: kvs.map(decodeKv),
    count: Number(count),
    more,
    index: Number(header.revision),
  };
}

/** Read `{kv, index}` for one path, without a `kv` if the key does not exist. */
export async function readKey(path, options, context) {
  const { kvs, index } = await readRange(keyRange(binaryOf(path)), options, context);
  return { kv: kvs[0], index };
}

/** Count the readable keys that start with a path, as `{count, index}`. */
export async function countKeys(path, options, context) {
  let count = 0;
  let index;
  for (const part of readableParts(prefixRange(binaryOf(path)))) {
    const batch = await readRange(part, { count_only: true, ...options }, context);
    count += batch.count;
    index ??= batch.index;
  }
  return { count, index };
}

/**
 * Read the first readable keys of a range without their values, as
 * `{kvs, next, index}`.
 *
 * `next` is the key at which to continue, or null at the end of the range.
 */
export async function scanKeys([start, end], context, limit = SCAN_KEYS) {
  const [part, nextPart] = readableParts([start, end]);
  if (!part) return { kvs: [], next: null, index: storeIndex("v3") };
  const { kvs, more, index } = await readRange(
    part,
    { keys_only: true, limit },
    context,
  );
  const next = more ? `${kvs.at(-1).key}\0` : (nextPart?.[0] ?? null);
  return { kvs, next, index };
}

/** Group sorted keys into the children of a directory, each with its `range`. */
function groupChildren(path, kvs) {
  const prefixLength = binaryOf(path).length;
  const children = [];
  let end = "";
  for (const { key, modified, lease } of kvs) {
    if (key < end) continue;
    const slash = key.indexOf("/", prefixLength);
    const dir = slash >= 0;
    const name = textOf(key.slice(prefixLength, dir ? slash : undefined));
    const range = dir ? prefixRange(key.slice(0, slash + 1)) : keyRange(key);
    const child = {
      root: "v3",
      path: childOf("v3", path, { name, dir }),
      name,
      dir,
      range,
    };
    children.push(dir ? child : { ...child, modified, lease });
    end = range[1];
  }
  return children;
}

/**
 * List a page of the children whose names contain `match`, as
 * `{children, next, index}`.
 *
 * `next` is the `start` of the following page, or null. A page that is given its `end`
 * may grow to twice the usual size before it ends earlier.
 */
export async function listPage({ path, match, start, end }, context) {
  const [directoryStart, directoryEnd] = prefixRange(binaryOf(path));
  const growth = end ? 2 : 1;
  const limit = match ? SCAN_KEYS : PAGE_CHILDREN + 1;
  const matches = nameMatcher(match);
  const children = [];
  let next = start || directoryStart;
  let index;
  for (let requests = 0; requests < growth * PAGE_REQUESTS; requests += 1) {
    const batch = await scanKeys([next, end ?? directoryEnd], context, limit);
    const found = groupChildren(path, batch.kvs);
    index ??= batch.index;
    children.push(...found.filter(({ name }) => matches(name)));
    const [excess] = children.splice(growth * PAGE_CHILDREN);
    if (excess) return { children, next: excess.range[0], index };
    if (batch.next === null) return { children, next: end, index };
    // Skip the remaining keys of the last subdirectory.
    const afterLast = found.at(-1)?.range[1] ?? "";
    next = isBefore(batch.next, afterLast) ? afterLast : batch.next;
  }
  return { children, next, index };
}

async function readEntry(path, { quorum }, context) {
  const options = { serializable: !quorum };
  const isDirectory = isPrefix("v3", path);
  const range = rangeOf({ below: path, isExact: !isDirectory });
  if (!readableParts(range).length) throw forbidden(path);
  if (isDirectory) {
    const { count, index } = await countKeys(path, options, context);
    return { kind: count || path === "" ? "directory" : "missing", count, index };
  }
  const { kv, index } = await readKey(path, options, context);
  if (!kv) return { kind: "missing", index };
  return { kind: "key", index, ...kv, ...decodeValue(kv.binary) };
}

async function readNames(start, context) {
  const { kvs, next, index } = await scanKeys([start, null], context);
  return { names: kvs.map(({ key }) => textOf(key)), next, index };
}

function describeRange([start, end]) {
  const path = textOf(start);
  if (end === keyRange(start)[1]) return { path, label: path };
  const directory = path.slice(0, path.lastIndexOf("/") + 1);
  if (end === prefixRange(start)[1]) return { path: directory, label: `${path}*` };
  return { path: directory, label: `${path} to ${end ? textOf(end) : "the end"}` };
}

const readablePaths = () => session.me.read.v3.map(describeRange);

function toChange({ type, kv, prev_kv: previous }) {
  const { key, binary, modified, version, lease } = decodeKv(kv);
  const before = previous && snapshotOf(atob(previous.value ?? ""));
  const change = {
    root: "v3",
    path: textOf(key),
    index: modified,
    lease,
    before,
    isBeforeLost: !previous && version !== 1,
  };
  if (type === "DELETE") return { ...change, action: "delete", kind: "deleted" };
  const kind = version === 1 ? "created" : "set";
  return { ...change, action: "put", kind, after: snapshotOf(binary) };
}

/** Yield the updates of one stream, and return whether a compaction has ended it. */
async function* watchOnce({ path, recursive, withPrevious }, cursor, context) {
  const parts = readableParts(rangeOf({ below: path, isExact: !recursive }));
  if (!parts.length) throw forbidden(path);
  // Each part has its own watcher, and therefore its own position.
  cursor.positions ??= parts.map(() => cursor.after);
  const requests = parts.map((part, position) => ({
    create_request: {
      ...rangeFields(part),
      watch_id: position + 1,
      start_revision: cursor.positions[position] + 1,
      prev_kv: withPrevious,
    },
  }));
  for await (const response of watchV3(requests, context)) {
    const { watch_id: id, created, events, compact_revision: compacted } = response;
    if (Number(compacted)) {
      const missedUntil = Number(compacted) - 1;
      yield { missedUntil };
      cursor.positions = cursor.positions.map((index) => Math.max(index, missedUntil));
      return true;
    }
    if (created) yield { isLive: true };
    if (events) {
      yield { changes: events.map(toChange) };
      cursor.positions[id - 1] = Number(events.at(-1).kv.mod_revision);
    }
  }
  return false;
}

async function* watch(target, cursor, context) {
  let wasCompacted;
  do {
    wasCompacted = yield* watchOnce(target, cursor, context);
  } while (wasCompacted);
}

/** The v3 implementation of the Store in keys.js. */
export const v3 = { readEntry, readNames, readablePaths, watch };
