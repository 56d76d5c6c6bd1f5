// The v3 store, through the JSON gateway. See stores.js for the interface.
//
// Keys are "binary strings" here, with one character per byte, which sort like the store. A range
// is [start, end], with an `end` of null for no limit.

import { binaryOf, changeOf, describeBinary, previewOf, textOf } from "../lib/bytes.js";
import { ApiError, HEARTBEATS, readLines, requestPublic } from "./http.js";
import {
  basicAuthorization,
  credentials,
  forbidden,
  promptSignIn,
  session,
} from "./session.js";

const PAGE = 200;
const SCAN_KEYS = 5000;
const REQUESTS_PER_PAGE = 20;
const HISTORY_MAX = 50;
const HISTORY_MS = 20_000;
const WATCH_BODY_MAX = 128 << 10;
const UNAUTHENTICATED = 16;
const OUT_OF_RANGE = 11;
const PERMISSION_DENIED = 7;

let login = null;

// Return a token for the signed-in user, or nothing if v3 needs none.
async function token(rejected) {
  const { user, password, token: known } = credentials.get() ?? {};
  // A script cannot read the password that the browser sends to a Basic guard.
  if (!user && session.me.v3_needs_token) {
    promptSignIn("Sign in to read v3 keys.");
    throw new ApiError(403, "forbidden", "Permission denied", { root: "v3" });
  }
  if (!user || !session.me.v3_login) return undefined;
  if (known && known !== rejected) return known;
  login ??= post("auth/authenticate", JSON.stringify({ name: user, password }), {
    anonymous: true,
  })
    .then((response) => response.json())
    .finally(() => (login = null));
  const { token: fresh } = await login;
  if (credentials.get()?.user === user) credentials.set(user, password, fresh);
  return fresh;
}

function errorOf(status, data) {
  const {
    code,
    grpc_code: streamCode,
    message,
  } = typeof data.error === "object" ? data.error : data;
  const name = {
    [OUT_OF_RANGE]: "compacted",
    [PERMISSION_DENIED]: "forbidden",
    [UNAUTHENTICATED]: "token",
  }[code ?? streamCode];
  return new ApiError(
    status,
    name ?? "refused",
    message ?? `The member returned HTTP status ${status}.`,
    { root: "v3" },
  );
}

async function post(method, body, { signal, headers, anonymous, rejected } = {}) {
  const used = anonymous ? undefined : await token(rejected);
  // The password is for a Basic guard, if there is one. The member prefers the token.
  const identity = session.me.v3_login && {
    ...basicAuthorization(),
    ...(used && { "Grpc-Metadata-Token": used }),
  };
  const response = await requestPublic(`v3/${method}`, {
    method: "POST",
    body,
    signal,
    headers: { ...headers, ...identity },
  });
  if (response.ok) return response;
  const error = errorOf(response.status, await response.json().catch(() => ({})));
  // Tokens expire, and a member forgets them when it restarts.
  const isStale =
    error.code === "token" || error.message.includes("revision of auth store is old");
  if (isStale && used && !rejected)
    return post(method, body, { signal, headers, rejected: used });
  throw error;
}

export const call = async (method, message, options) =>
  (await post(method, JSON.stringify(message), options)).json();

export function prefixRange(prefix) {
  let length = prefix.length;
  while (prefix[length - 1] === "\xff") length -= 1;
  return [
    prefix,
    length
      ? prefix.slice(0, length - 1) +
        String.fromCharCode(prefix.charCodeAt(length - 1) + 1)
      : null,
  ];
}
const keyRange = (key) => [key, key + "\0"];
export const rangeFields = ([start, end]) => ({
  key: btoa(start || "\0"),
  range_end: btoa(end ?? "\0"),
});

// The parts of a range that the user may read. The API rejects a request that includes others.
function readableParts([start, end]) {
  return session.me.read.v3
    .map(([from, to]) => [
      from > start ? from : start,
      to === null || (end !== null && end < to) ? end : to,
    ])
    .filter(([from, to]) => to === null || from < to);
}

// Read a range from the member's own copy, which works without a quorum.
export async function range(keys, options, signal) {
  const {
    header,
    kvs = [],
    more,
    count,
  } = await call(
    "kv/range",
    { ...rangeFields(keys), serializable: true, ...options },
    { signal },
  );
  return {
    index: Number(header.revision),
    kvs: kvs.map(decode),
    more,
    count: Number(count ?? 0),
  };
}

const decode = ({
  key,
  value,
  create_revision: created,
  mod_revision: modified,
  version,
  lease,
}) => ({
  key: atob(key),
  binary: atob(value ?? ""),
  created: Number(created ?? 0),
  modified: Number(modified),
  version: Number(version ?? 0),
  lease: lease && lease !== "0" ? lease : undefined,
});

// Yield batches of all readable keys, without their values: {kvs, index}.
export async function* scan(signal) {
  for (let [start, end] of readableParts(["", null])) {
    for (let more = true; more; ) {
      const batch = await range(
        [start, end],
        { keys_only: true, limit: SCAN_KEYS },
        signal,
      );
      yield batch;
      more = batch.more;
      if (more) start = batch.kvs.at(-1).key + "\0";
    }
  }
}

// A directory is a prefix that ends in a slash. Listing it skips over each subdirectory's keys.
async function list(path, { start, match }) {
  const prefix = binaryOf(path);
  const [, end] = prefixRange(prefix);
  const children = [];
  let next = start || prefix;
  let index = 0;
  for (let requests = 0; requests < REQUESTS_PER_PAGE; requests += 1) {
    const [part] = readableParts([next, end]);
    if (!part) return { children, next: null, index };
    const batch = await range(part, {
      keys_only: true,
      limit: match ? SCAN_KEYS : PAGE + 1,
    });
    index ||= batch.index;
    for (const { key, modified } of batch.kvs) {
      if (key < next) continue;
      if (children.length === PAGE) return { children, next, index };
      const slash = key.indexOf("/", prefix.length);
      const dir = slash >= 0;
      const sort = dir ? key.slice(0, slash + 1) : key;
      const name = textOf(key.slice(prefix.length, dir ? slash : undefined));
      if (name.toLowerCase().includes(match.toLowerCase()))
        children.push({ name, dir, sort, ...(!dir && { modified }) });
      [, next] = dir ? prefixRange(sort) : keyRange(key);
    }
    if (batch.more) continue;
    if (part[1] === end) return { children, next: null, index };
    if (next < part[1]) [, next] = part;
  }
  return { children, next, index };
}

async function countKeys(prefix, options) {
  const total = { count: 0, index: 0 };
  for (const part of readableParts(prefixRange(prefix))) {
    const { count, index } = await range(part, { count_only: true, ...options });
    total.count += count;
    total.index ||= index;
  }
  return total;
}

export const leaseId = (lease) => BigInt(lease).toString(16);

// Only the leader knows a lease's remaining time. It is left out if that takes long.
export async function leaseTimes(lease) {
  if (session.status && !session.status.leader) return {};
  const times = await call(
    "lease/timetolive",
    { ID: lease },
    { signal: AbortSignal.timeout(2000) },
  ).catch(() => null);
  return times
    ? {
        ttl: Math.max(0, Number(times.TTL ?? 0)),
        granted: Number(times.grantedTTL ?? 0),
        at: Date.now(),
      }
    : {};
}

async function details({ path, dir }) {
  if (dir) return { count: (await countKeys(binaryOf(path))).count };
  const [kv] = (await range(keyRange(binaryOf(path)))).kvs;
  return kv
    ? {
        ...previewOf(kv.binary),
        lease: kv.lease,
        ...(kv.lease && (await leaseTimes(kv.lease))),
      }
    : {};
}

async function entry(path, { quorum }) {
  const key = binaryOf(path);
  const options = { serializable: !quorum };
  const dir = key === "" || key.endsWith("/");
  if (!readableParts(dir ? prefixRange(key) : keyRange(key)).length)
    throw forbidden("v3", path);
  const {
    kvs: [kv] = [],
    count,
    index,
  } = await (dir ? countKeys(key, options) : range(keyRange(key), options));
  if (!count && key)
    throw new ApiError(404, "not-found", `${path} does not exist.`, { index, dir });
  if (dir) return { path, dir, count, index };
  const { created, modified, version, lease } = kv;
  const leased = lease && { lease: leaseId(lease), ...(await leaseTimes(lease)) };
  return {
    path,
    index,
    created,
    modified,
    version,
    ...describeBinary(kv.binary),
    ...leased,
  };
}

async function* names() {
  for await (const { kvs } of scan()) yield kvs.map(({ key }) => textOf(key));
}

// Yield the responses of one Watch call.
async function* watchResponses(requests, signal, onData) {
  const body = requests.map((message) => JSON.stringify(message)).join("");
  if (body.length > WATCH_BODY_MAX)
    throw new ApiError(413, "refused", "The key is too long to watch.");
  for (let isRetry = false; ; isRetry = true) {
    const used = await token();
    const response = await post("watch", body, { signal, headers: HEARTBEATS });
    let reason = "";
    for await (const line of readLines(response, onData)) {
      if (line.error) throw errorOf(500, line);
      reason = line.result.cancel_reason;
      if (reason) break;
      yield line.result;
    }
    if (!reason) return;
    // A watch reports a rejected token in the stream, not in the HTTP status.
    if (isRetry || !used || !/auth token|auth store/.test(reason))
      throw new ApiError(400, "refused", reason);
    await token(used);
  }
}

// The revisions after `after` at which a key was deleted. No range request can find those.
async function deletions(key, after, signal) {
  const found = [];
  const create = { key: btoa(key), start_revision: after + 1, filters: ["NOPUT"] };
  for await (const response of watchResponses(
    [{ create_request: create }, { progress_request: {} }],
    signal,
  )) {
    const { events, created, compact_revision: compacted } = response;
    if (Number(compacted)) return deletions(key, Number(compacted) - 1, signal);
    if (!events && !created) break;
    for (const { kv } of events ?? []) found.push(Number(kv.mod_revision));
  }
  return found;
}

// Extend `known`, which is complete up to its `index`, by reading the key at earlier revisions.
async function history(path, index, known = { index: 0, states: [] }) {
  const key = binaryOf(path);
  const signal = AbortSignal.timeout(HISTORY_MS);
  const found = [];
  let deleted = null;
  try {
    for (let at = index; at > known.index && found.length <= HISTORY_MAX; ) {
      const [kv] = (await range(keyRange(key), { revision: at }, signal)).kvs;
      if (!kv) deleted ??= await deletions(key, known.index, signal);
      const changed = kv ? kv.modified : deleted.findLast((revision) => revision <= at);
      if (!(changed > known.index)) break;
      found.push({
        index: changed,
        version: kv?.version,
        ...changeOf(null, kv?.binary),
      });
      at = changed - 1;
    }
  } catch (error) {
    if (error.code !== "compacted") throw error;
    known = { states: [] };
  }
  const states = [...found, ...known.states].slice(0, HISTORY_MAX + 1);
  const changes = states.slice(0, HISTORY_MAX).map((state, at) => {
    const { new: old, new_size: size } = states[at + 1] ?? {};
    return { ...state, action: state.version ? "put" : "delete", old, old_size: size };
  });
  return { index, states, changes };
}

// Each readable part of the range has its own watcher, and its own position in `cursor`.
async function watch(path, { recursive, cursor, previous = true, signal }, on) {
  const key = binaryOf(path);
  const parts = readableParts(recursive ? prefixRange(key) : keyRange(key));
  if (!parts.length) throw forbidden("v3", path);
  const positions = (cursor.positions ??= parts.map(() => cursor.after));
  const requests = parts.map((part, at) => ({
    create_request: {
      ...rangeFields(part),
      watch_id: at + 1,
      start_revision: positions[at] + 1,
      prev_kv: previous,
    },
  }));
  for await (const {
    watch_id: id,
    events,
    compact_revision: compacted,
  } of watchResponses(requests, signal, on.data)) {
    if (Number(compacted)) {
      positions[id - 1] = Number(compacted) - 1;
      on.missed(Number(compacted) - 1);
      return watch(path, { recursive, cursor, previous, signal }, on);
    }
    if (!events) continue;
    positions[id - 1] = Number(events.at(-1).kv.mod_revision);
    on.changes(events.map(eventChange));
  }
  return undefined;
}

function eventChange({ type, kv, prev_kv: before }) {
  const { key, binary, modified, version, lease } = decode(kv);
  const isPut = type !== "DELETE";
  return {
    root: "v3",
    path: textOf(key),
    index: modified,
    lease,
    action: isPut ? "put" : "delete",
    kind: !isPut ? "deleted" : version === 1 ? "created" : "set",
    ...changeOf(before && atob(before.value ?? ""), isPut ? binary : null),
  };
}

const readable = () =>
  session.me.read.v3.map(([start, end]) => {
    const path = textOf(start);
    if (end === start + "\0") return { path, label: path };
    const label =
      end === prefixRange(start)[1]
        ? `${path}*`
        : `${path} to ${end === null ? "the end" : textOf(end)}`;
    return { path: path.replace(/[^/]*$/, ""), label };
  });

export const v3 = { list, details, entry, names, history, watch, readable };
