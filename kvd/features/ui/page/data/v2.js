// The v2 store, through /v2/keys. See stores.js for the interface.

import { binaryOf, changeOf, describeBinary, previewOf } from "../lib/bytes.js";
import { format } from "../lib/format.js";
import { encodePath, queryString } from "../lib/paths.js";
import { ApiError, HEARTBEATS, readLines, requestPublic } from "./http.js";
import { basicAuthorization, forbidden, session } from "./session.js";

const RESPONSE_MAX = 64_000_000;
const REUSE_MS = 1000;
const CODES = {
  100: "not-found",
  101: "conflict",
  104: "not-found",
  105: "conflict",
  110: "forbidden",
  401: "compacted",
};

// Throws ApiError unless the request succeeds.
export async function send(path, params, { headers, ...options } = {}) {
  // The password of a user who exists only in v3 would be rejected, where a guest has access.
  const authorization = session.me.v2_login && basicAuthorization();
  const response = await requestPublic(
    `v2/keys${encodePath(path)}?${queryString(params)}`,
    {
      headers: { ...authorization, ...headers },
      ...options,
    },
  );
  if (response.ok) return response;
  const data = await response.json().catch(() => ({}));
  const text = [
    data.message ?? `The member returned HTTP status ${response.status}`,
    data.cause,
  ]
    .filter(Boolean)
    .join(": ");
  throw new ApiError(response.status, CODES[data.errorCode] ?? "refused", text, {
    ...data,
    root: "v2",
  });
}

const indexOf = (response) => Number(response.headers.get("X-Etcd-Index"));
const withSlash = (path) => (path.endsWith("/") ? path : `${path}/`);

// The spelling of a path that the user's patterns match, if any. "/a/*" matches "/a/" but not "/a".
function permitted(path, recursive) {
  const matches = (text) => (pattern) =>
    pattern.endsWith("*")
      ? text.startsWith(pattern.slice(0, -1))
      : !recursive && text === pattern;
  return [path, withSlash(path)].find((text) => session.me.read.v2.some(matches(text)));
}

// The v2 API has no pagination, so a directory arrives whole.
async function get(path, params) {
  const response = await send(path, params);
  let size = 0;
  const count = (more) => {
    size += more;
    if (size > RESPONSE_MAX)
      throw new ApiError(
        413,
        "refused",
        `The listing is larger than ${format.bytes(RESPONSE_MAX)}. Open a key by its path.`,
      );
  };
  for await (const { node } of readLines(response, count))
    return { node, index: indexOf(response) };
  throw new ApiError(0, "no-response", "The member is not responding.");
}

// Read a node. A directory that the user may not read shows the paths that lead to readable keys.
async function read(path, params) {
  const spelling = permitted(path);
  if (spelling) return get(spelling, params);
  const above = withSlash(path);
  const nodes = new Map();
  for (const pattern of session.me.read.v2.filter((text) => text.startsWith(above))) {
    const [, name, slash] = /^([^/]*?)(\/|\*?$)/.exec(pattern.slice(above.length));
    if (name && !nodes.get(name)?.dir)
      nodes.set(name, { key: above + name, dir: slash === "/" });
  }
  if (!nodes.size) throw forbidden("v2", path);
  return {
    node: { dir: true, nodes: [...nodes.values()] },
    index: session.status?.index ?? session.me.index,
  };
}

// The directory that `entry` has just read, which the tree is about to list.
let latest = {};

async function list(path, { match }) {
  const { node, index } =
    latest.path === path && Date.now() - latest.at < REUSE_MS
      ? latest
      : await read(path, {});
  latest = {};
  const children = (node.nodes ?? [])
    .map(({ key, dir = false, value, ttl }) => {
      const name = key.slice(key.lastIndexOf("/") + 1);
      return {
        name,
        sort: name,
        dir,
        ttl,
        ...(value != null && previewOf(binaryOf(value))),
      };
    })
    .filter(({ name }) => name.toLowerCase().includes(match.toLowerCase()))
    .sort((a, b) => (a.sort < b.sort ? -1 : 1));
  return { children, next: null, index };
}

async function entry(path, { quorum }) {
  const { node, index } = await read(path, { quorum });
  const {
    dir,
    nodes = [],
    value = "",
    ttl,
    createdIndex: created,
    modifiedIndex: modified,
  } = node;
  const facts = { path, index, ttl, created, modified };
  if (dir) {
    latest = { path, node, index, at: Date.now() };
    return { ...facts, dir, count: nodes.length };
  }
  // JSON replaces invalid UTF-8. Saving or downloading such a value would corrupt it.
  if (value.includes("\ufffd")) return { ...facts, lossy: value };
  return { ...facts, ...describeBinary(binaryOf(value)) };
}

const readable = () =>
  session.me.read.v2.map((label) => ({
    label,
    path: label.replace(/\/?\*$/, "") || "/",
  }));

async function* names() {
  const paths = readable().map(({ path }) => path);
  const isNested = (path) =>
    paths.some(
      (other) =>
        other !== path && path.startsWith(withSlash(other)) && permitted(other, true),
    );
  for (const path of new Set(paths.filter((each) => !isNested(each)))) {
    const subtree = permitted(path, true);
    const { node } = await get(subtree ?? permitted(path), {
      recursive: Boolean(subtree),
    }).catch((error) => {
      if (error.code !== "not-found") throw error;
      return { node: {} };
    });
    const found = [node];
    for (const { nodes = [] } of found) for (const child of nodes) found.push(child);
    yield found.map(({ key }) => key).filter(Boolean);
  }
}

function eventChange({ action, node, prevNode }) {
  const kind =
    action === "expire"
      ? "expired"
      : /delete/i.test(action)
        ? "deleted"
        : prevNode
          ? "set"
          : "created";
  const [old, now] = [prevNode?.value, node.value].map(
    (value) => value && binaryOf(value),
  );
  const change = changeOf(old, now);
  // As in `entry`, a value that may have lost bytes must not be restored.
  if (change.new?.includes("\ufffd")) change.new = undefined;
  return {
    root: "v2",
    path: node.key,
    index: node.modifiedIndex,
    action,
    kind,
    dir: node.dir,
    ttl: node.ttl,
    ...change,
  };
}

// Return the first change after `after`, or null if there has been none yet.
async function replay(path, params, after, signal) {
  const response = await send(
    path,
    { ...params, waitIndex: after + 1 },
    { signal, headers: HEARTBEATS },
  );
  if (response.headers.has("Kvd-Waiting"))
    return response.body.cancel().then(() => null);
  for await (const event of readLines(response)) return eventChange(event);
  throw new ApiError(0, "no-response", "The member is not responding.");
}

// A streaming watch cannot start in the past, so earlier changes are fetched one by one.
async function watch(path, { recursive, cursor, signal }, on) {
  const spelling = permitted(path, recursive) ?? permitted(path);
  if (!spelling) throw forbidden("v2", path);
  const params = { wait: true, recursive: Boolean(recursive && permitted(path, true)) };
  const live = await send(
    spelling,
    { ...params, stream: true },
    { signal, headers: HEARTBEATS },
  );
  const deliver = (change) => {
    cursor.after = change.index;
    on.changes([change]);
  };
  const start = indexOf(live);
  while (cursor.after < start) {
    try {
      const change = await replay(spelling, params, cursor.after, signal);
      on.data();
      if (change && change.index <= start) deliver(change);
      else cursor.after = start;
    } catch (error) {
      if (error.code !== "compacted") throw error;
      cursor.after = Math.min(start, Number(/\[(\d+)\//.exec(error.data.cause)[1]) - 1);
      on.missed(cursor.after);
    }
  }
  for await (const event of readLines(live, on.data)) deliver(eventChange(event));
}

export const v2 = { list, entry, names, watch, readable };
