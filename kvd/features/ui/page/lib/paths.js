// Navigate within the UI. `replace` avoids a new history entry.
export function go(hash, { replace = false } = {}) {
  if (replace) location.replace(hash);
  else location.hash = hash;
}

// Invalid UTF-8 bytes are lone surrogates in strings (U+DC80 to U+DCFF, as in Python's
// "surrogateescape"), and the original bytes in URLs.
export const encodeName = (name) =>
  name.replace(/[\udc80-\udcff]|[^\udc80-\udcff]+/gu, (part) =>
    /^[\udc80-\udcff]/u.test(part)
      ? "%" + (part.charCodeAt(0) - 0xdc00).toString(16).toUpperCase()
      : encodeURIComponent(part.toWellFormed?.() ?? part),
  );

// Percent-encode each path segment separately.
export const encodePath = (path) => path.split("/").map(encodeName).join("/");

function decodeBytes(run) {
  let text = "";
  for (let at = 0; at < run.length; ) {
    let size = 12;
    for (; size > 0; size -= 3) {
      try {
        text += decodeURIComponent(run.slice(at, at + size));
        break;
      } catch {
        // Try a shorter sequence, or a single byte.
      }
    }
    if (!size)
      text += String.fromCharCode(0xdc00 + parseInt(run.slice(at + 1, at + 3), 16));
    at += size || 3;
  }
  return text;
}

export const decodePath = (text) =>
  text.replace(/(%[0-9a-f]{2})+/gi, (run) => {
    try {
      return decodeURIComponent(run);
    } catch {
      return decodeBytes(run);
    }
  });

export const query = (params) =>
  Object.entries(params)
    .filter(([, value]) => value != null && value !== false && value !== "")
    .map(([name, value]) => `${name}=${encodeName(String(value))}`)
    .join("&");

const withQuery = (path, params) => `${path}?${query(params)}`.replace(/\?$/, "");

// Links within the UI. v2 paths start with a slash; v3 paths are the keys themselves.
export const link = {
  keys: (root, path) =>
    root === "v3" ? `#/v3/${encodePath(path)}` : `#/keys${encodePath(path)}`,
  cluster: (params = {}) => withQuery("#/cluster", params),
  events: (params = {}) => withQuery("#/events", params),
};

// A v3 directory ends in a slash, unlike a v2 directory. The v3 root is "".
export const topOf = (root) => (root === "v3" ? "" : "/");
export const parentOf = (root, path) =>
  root === "v3"
    ? path.slice(0, path.slice(0, -1).lastIndexOf("/") + 1)
    : path.slice(0, path.lastIndexOf("/")) || "/";
export const childOf = (root, path, { name, dir }) =>
  root === "v3"
    ? path + name + (dir ? "/" : "")
    : `${path === "/" ? "" : path}/${name}`;
