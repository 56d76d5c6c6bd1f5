// The v2 store, through /v2/keys.

import { binaryOf, decodeValue, previewOf, snapshotOf } from "../lib/bytes.js";
import {
  cleanPath,
  encodePath,
  nameOf,
  parentOf,
  queryString,
  withSlash,
} from "../lib/paths.js";
import { ApiError, forbidden, HEARTBEATS, requestPublic } from "./http.js";
import { basicAuthorization, session, storeIndex } from "./session.js";

// The API has no pagination, so a directory arrives whole.
const RESPONSE_BYTES_MAX = 64_000_000;
const ERROR_CODES = {
  100: "not-found",
  101: "conflict",
  104: "not-a-directory",
  105: "conflict",
  108: "not-empty",
  110: "forbidden",
  401: "compacted",
};

/**
 * Send a request for a key, and return its Exchange. Throws ApiError if it fails.
 *
 * `api` is the segment of the URL after "/v2/".
 */
export async function requestV2(
  path,
  { api = "keys", params, headers, ...init },
  context,
) {
  // A user who exists only in v3 would be rejected, even where a guest has access.
  const authorization = session.me.v2_login && basicAuthorization();
  const response = await requestPublic(
    `v2/${api}${encodePath(path)}?${queryString(params)}`,
    { ...init, headers: { ...authorization, ...headers } },
    context,
  );
  if (response.ok) return response;
  const body = await response.errorBody();
  const code = ERROR_CODES[body.errorCode] ?? "rejected";
  const message = [body.message, body.cause].filter(Boolean).join(": ");
  throw new ApiError(response.status, code, message, body);
}

const indexOf = (response) => Number(response.headers.get("X-Etcd-Index"));

// JSON replaces invalid UTF-8. Saving or downloading such a value would corrupt it.
const mayHaveLostBytes = (value) => value.includes("\ufffd");

/** Return a spelling of a path that the user may read: "/a/*" permits only "/a/". */
function permittedSpelling(path, { recursive = false } = {}) {
  const permits = (pattern, spelling) =>
    pattern.endsWith("*")
      ? spelling.startsWith(pattern.slice(0, -1))
      : !recursive && spelling === pattern;
  return [path, withSlash(path)].find((spelling) =>
    session.me.read.v2.some((pattern) => permits(pattern, spelling)),
  );
}

/** Return whether the user may read a path. */
export const mayReadV2 = (path) => Boolean(permittedSpelling(path));

/** Return `{node, index}`, without a node if the path does not exist. */
async function readNode(path, { api, ...params }, context) {
  try {
    // queryString() omits false, and a read without this parameter needs a quorum.
    const quorum = String(Boolean(params.quorum));
    const response = await requestV2(
      path,
      { api, params: { ...params, quorum } },
      context,
    );
    const { node } = await response.json(RESPONSE_BYTES_MAX);
    return { node, index: indexOf(response) };
  } catch (error) {
    if (error.code !== "not-found" && error.code !== "not-a-directory") throw error;
    return { index: error.details.index };
  }
}

/** Stand in for an unreadable directory, with the paths that lead to readable keys. */
function nodeFromPermissions(path) {
  const prefix = withSlash(path);
  const nodes = new Map();
  for (const pattern of session.me.read.v2.filter((text) => text.startsWith(prefix))) {
    const [, name, slash] = /^([^/]*?)(\/|\*?$)/.exec(pattern.slice(prefix.length));
    if (name && !nodes.get(name)?.dir) {
      nodes.set(name, { key: prefix + name, dir: slash === "/" });
    }
  }
  if (!nodes.size) throw forbidden(path);
  return { node: { dir: true, nodes: [...nodes.values()] }, index: storeIndex("v2") };
}

const countdownOf = ({ ttl }) =>
  ttl == null ? undefined : { ttl, readAt: Date.now() };

const toChild = (node) => ({
  root: "v2",
  path: node.key,
  name: nameOf(node.key),
  dir: Boolean(node.dir),
  countdown: countdownOf(node),
  ...(node.value != null && previewOf(binaryOf(node.value))),
});

async function readEntry(path, { quorum }, context) {
  const spelling = permittedSpelling(path);
  const { node, index } = spelling
    ? await readNode(spelling, { quorum }, context)
    : nodeFromPermissions(path);
  if (!node) return { kind: "missing", index };
  const {
    nodes = [],
    value = "",
    createdIndex: created,
    modifiedIndex: modified,
  } = node;
  const countdown = countdownOf(node);
  const facts = { index, created, modified, countdown, isReadable: Boolean(spelling) };
  if (node.dir) {
    const children = nodes.map(toChild).sort((a, b) => (a.name < b.name ? -1 : 1));
    const count = spelling ? children.length : undefined;
    return { kind: "directory", ...facts, children, count };
  }
  if (mayHaveLostBytes(value)) return { kind: "key", ...facts, lossyText: value };
  return { kind: "key", ...facts, ...decodeValue(binaryOf(value)) };
}

const readablePaths = () =>
  session.me.read.v2.map((label) => ({
    label,
    path: label.replace(/\/?\*$/, "") || "/",
  }));

/** Return the nodes and all that are below them. */
function withDescendants(tops) {
  const found = [...tops];
  // The loop also visits the nodes that it appends. Recursion could overflow the stack.
  for (const { nodes = [] } of found) {
    for (const child of nodes) found.push(child);
  }
  return found;
}

/**
 * Count all that is below a directory, as `{keys, directories, hasHidden, index}`.
 *
 * `hasHidden` says whether hidden keys are included, which only root may list.
 */
export async function countContents(path, context) {
  const hasHidden = session.me.is_root;
  const subtree = permittedSpelling(path, { recursive: true });
  if (!subtree) throw new ApiError(403, "forbidden", "You may not read all of it.");
  const params = { api: hasHidden ? "export" : "keys", recursive: true };
  const { node, index } = await readNode(subtree, params, context);
  const nodes = withDescendants(node?.nodes ?? []);
  const directories = nodes.filter(({ dir }) => dir).length;
  return { keys: nodes.length - directories, directories, hasHidden, index };
}

async function readNames(_start, context) {
  const index = storeIndex("v2");
  const paths = [...new Set(readablePaths().map(({ path }) => path))];
  const subtreeOf = (path) => permittedSpelling(path, { recursive: true });
  const isNested = (path) =>
    paths.some(
      (other) =>
        other !== path && path.startsWith(withSlash(other)) && subtreeOf(other),
    );
  const found = [];
  for (const path of paths.filter((candidate) => !isNested(candidate))) {
    const subtree = subtreeOf(path);
    const params = { recursive: Boolean(subtree) };
    const { node } = await readNode(
      subtree ?? permittedSpelling(path) ?? path,
      params,
      context,
    );
    if (node) found.push(node);
  }
  const names = withDescendants(found).map(({ key }) => key);
  return { names: names.filter(Boolean), next: null, index };
}

function kindOf({ action, prevNode }) {
  if (action === "expire") return "expired";
  if (/delete/i.test(action)) return "deleted";
  return prevNode ? "set" : "created";
}

function nodeSnapshot(node, options) {
  if (node?.value == null) return undefined;
  const snapshot = snapshotOf(binaryOf(node.value), options);
  return mayHaveLostBytes(node.value) ? { size: snapshot.size } : snapshot;
}

const toChange = (event, withBytes) => ({
  root: "v2",
  path: event.node.key,
  index: event.node.modifiedIndex,
  action: event.action,
  kind: kindOf(event),
  dir: event.node.dir ?? event.prevNode?.dir,
  ttl: event.node.ttl,
  before: nodeSnapshot(event.prevNode, { withBytes }),
  after: nodeSnapshot(event.node, { withBytes }),
});

/**
 * Yield the next update after the cursor, up to index `end`, and advance the cursor.
 */
async function* replayOne(openWatch, cursor, end, toUpdate) {
  try {
    const response = await openWatch({ waitIndex: cursor.after + 1 });
    if (response.headers.has("Kvd-Waiting")) {
      response.close();
      cursor.after = end;
      return;
    }
    const event = await response.json();
    if (event.node.modifiedIndex <= end) yield toUpdate(event);
    cursor.after = Math.min(end, event.node.modifiedIndex);
  } catch (error) {
    if (error.code !== "compacted") throw error;
    const [, oldest] = /\[(\d+)\//.exec(error.details.cause);
    const missedUntil = Math.min(end, Number(oldest) - 1);
    yield { missedUntil };
    cursor.after = missedUntil;
  }
}

/** Return the path to watch for a target. The API knows only whole segments. */
function watchedPath({ path, isPartial }) {
  const whole = cleanPath(path);
  const parent = parentOf("v2", whole);
  // A directory's watch does not report its hidden keys.
  const needsParent =
    isPartial && !path.endsWith("/") && !nameOf(whole).startsWith("_");
  return needsParent && permittedSpelling(parent, { recursive: true }) ? parent : whole;
}

/** Return whether a Change is at or below a target, or removes a directory above it. */
function concerns({ path, dir, kind }, target) {
  const whole = cleanPath(target.path);
  const isPartial = target.isPartial && !target.path.endsWith("/");
  if (path === whole || path.startsWith(isPartial ? whole : withSlash(whole)))
    return true;
  const isRemoval = kind === "deleted" || kind === "expired";
  return Boolean(dir) && isRemoval && whole.startsWith(withSlash(path));
}

async function* watch(target, cursor, context) {
  const { recursive, withBytes } = target;
  const path = watchedPath(target);
  const toUpdate = (event) => ({
    changes: [toChange(event, withBytes)].filter((change) => concerns(change, target)),
  });
  const subtree = recursive && permittedSpelling(path, { recursive });
  const spelling = subtree || permittedSpelling(path);
  if (!spelling) throw forbidden(path);
  const openWatch = (options) => {
    const params = { wait: true, recursive: Boolean(subtree), ...options };
    return requestV2(spelling, { params, headers: HEARTBEATS }, context);
  };
  // A stream cannot start in the past, so earlier changes are fetched one by one.
  const stream = await openWatch({ stream: true });
  const start = indexOf(stream);
  while (cursor.after < start) yield* replayOne(openWatch, cursor, start, toUpdate);
  yield { isLive: true };
  for await (const event of stream.lines()) {
    // A member that lags behind streams changes that the page already has.
    if (event.node.modifiedIndex <= cursor.after) continue;
    yield toUpdate(event);
    cursor.after = event.node.modifiedIndex;
  }
}

/** The v2 implementation of the Store in keys.js. */
export const v2 = { readEntry, readNames, readablePaths, watch, watchedPath };
