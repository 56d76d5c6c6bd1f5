const SURROGATE_OFFSET = 0xdc00;
const ESCAPE_LENGTH = "%00".length;
const UTF8_BYTES_MAX = 4;
const ANCESTORS_MAX = 100; // A key may have half a million levels.

/** The URL at which the browser reaches the member's APIs, with a final slash. */
export const CLIENT_URL = new URL("..", location.href).href;

/** Percent-encode text, including its slashes. */
export function encodeName(name) {
  return name.replace(/([\udc80-\udcff])|[^\udc80-\udcff]+/gu, (text, surrogate) => {
    if (!surrogate) return encodeURIComponent(text.toWellFormed?.() ?? text);
    const byte = surrogate.charCodeAt(0) - SURROGATE_OFFSET;
    return `%${byte.toString(16).toUpperCase()}`;
  });
}

/** Percent-encode each segment of a path. */
export const encodePath = (path) => path.split("/").map(encodeName).join("/");

function decodeUtf8(escapes) {
  try {
    return decodeURIComponent(escapes);
  } catch {
    return null;
  }
}

/** Decode the character or the invalid byte at `offset` in a run of escapes. */
function decodeCharacter(escapes, offset) {
  for (let bytes = 1; bytes <= UTF8_BYTES_MAX; bytes += 1) {
    const character = decodeUtf8(escapes.slice(offset, offset + bytes * ESCAPE_LENGTH));
    if (character) return { character, bytes };
  }
  const byte = parseInt(escapes.slice(offset + 1, offset + ESCAPE_LENGTH), 16);
  return { character: String.fromCharCode(SURROGATE_OFFSET + byte), bytes: 1 };
}

function decodeInvalidUtf8(escapes) {
  let text = "";
  let offset = 0;
  while (offset < escapes.length) {
    const { character, bytes } = decodeCharacter(escapes, offset);
    text += character;
    offset += bytes * ESCAPE_LENGTH;
  }
  return text;
}

/** Undo `encodeName` or `encodePath`. A stray percent sign is kept. */
export const decodePath = (text) =>
  text.replace(/(%[0-9a-f]{2})+/gi, (run) => decodeUtf8(run) ?? decodeInvalidUtf8(run));

/** Encode URL parameters, except those that are missing, false or empty. */
export const queryString = (params) =>
  Object.entries(params)
    .filter(([, value]) => value != null && value !== false && value !== "")
    .map(([name, value]) => `${name}=${encodeName(String(value))}`)
    .join("&");

const withQuery = (path, params) => `${path}?${queryString(params)}`.replace(/\?$/, "");

/** Functions that return the URL fragment of a screen. */
export const link = {
  keys: (root, path, params = {}) =>
    withQuery(`${root === "v3" ? "#/v3/" : "#/keys"}${encodePath(path)}`, params),
  history: (params = {}) => withQuery("#/history", params),
  cluster: (params = {}) => withQuery("#/cluster", params),
  events: (params = {}) => withQuery("#/events", params),
  leases: (params = {}) => withQuery("#/leases", params),
  clients: (params = {}) => withQuery("#/clients", params),
};

/** Return the number in a URL parameter, or undefined unless it is one from 1 up. */
export const positiveInteger = (text) =>
  /^[1-9]\d{0,14}$/.test(text) ? Number(text) : undefined;

/** Go to a URL fragment. `replace` avoids a new entry in the browser's history. */
export function navigate(hash, { replace = false } = {}) {
  const previous = location.href;
  if (replace) location.replace(hash);
  else location.hash = hash;
  // After `updateLink`, the route can be another although the URL is already this one.
  if (location.href === previous) dispatchEvent(new Event("hashchange"));
}

/** Make the URL link to the current view, without a navigation. */
export const updateLink = (hash) => history.replaceState(history.state, "", hash);

// The results of `viewState`, by the ID in `history.state`.
const viewStates = new Map();

/** Return an object that belongs to the current entry of the browser's history. */
export function viewState() {
  if (history.state === null) history.replaceState(Math.random(), "");
  if (!viewStates.has(history.state)) viewStates.set(history.state, {});
  return viewStates.get(history.state);
}

/** Return the path of a key space's top directory. */
export const topOf = (root) => (root === "v3" ? "" : "/");

/** Return the directory that contains a path. The top directory contains itself. */
export function parentOf(root, path) {
  if (root === "v3") return path.slice(0, path.slice(0, -1).lastIndexOf("/") + 1);
  return path.slice(0, path.lastIndexOf("/")) || "/";
}

/** Return the path of a directory's child. */
export function childOf(root, path, { name, dir }) {
  if (root === "v3") return path + name + (dir ? "/" : "");
  return `${path === "/" ? "" : path}/${name}`;
}

/**
 * Return whether a path can only be a v3 directory. A v2 path does not show its kind.
 */
export const isPrefix = (root, path) =>
  root === "v3" && (path === "" || path.endsWith("/"));

/** Return the directories above a path, top first, or null if there are too many. */
export function ancestorsOf(root, path) {
  const ancestors = [];
  let directory = path;
  while (directory !== topOf(root)) {
    if (ancestors.length === ANCESTORS_MAX) return null;
    directory = parentOf(root, directory);
    ancestors.unshift(directory);
  }
  return ancestors;
}

/** Return the last segment of a path. It is empty for a directory such as "a//". */
export const nameOf = (path) => path.replace(/\/$/, "").split("/").pop();

/** Return a v2 path as the member understands it, without "//", "." or "..". */
export function cleanPath(path) {
  const segments = [];
  for (const segment of path.split("/")) {
    if (segment === "..") segments.pop();
    else if (segment !== "" && segment !== ".") segments.push(segment);
  }
  return `/${segments.join("/")}`;
}

/** Return the other of the two key spaces. */
export const otherRoot = (root) => (root === "v3" ? "v2" : "v3");

/** Return a path with a final slash. */
export const withSlash = (path) => (path.endsWith("/") ? path : `${path}/`);

/** What each key space calls a point in its history. The code says `index` for both. */
export const INDEX_TERMS = { v2: "index", v3: "revision" };
