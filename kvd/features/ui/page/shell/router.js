// The route, which is kept in the URL fragment so that every view can be shared.

import { cleanPath, decodePath, topOf } from "../lib/paths.js";
import { useEventListener, useState } from "../lib/preact.js";

function readParam(pair) {
  const [, name, value] = /^([^=]*)=?(.*)$/s.exec(pair);
  return [decodePath(name), decodePath(value)];
}

/**
 * Parse a URL fragment. Without a path, the route leads to the top of `defaultRoot`.
 *
 * "#/keys/a/b?c=d" gives `{name: "keys", root: "v2", path: "/a/b", params: {c: "d"}}`.
 */
export function readRoute(hash, defaultRoot) {
  const match = /^#\/(?<name>[^/?]*)(?<path>[^?]*)\??(?<query>.*)$/.exec(hash);
  const { name = "keys", path = "", query = "" } = match?.groups ?? {};
  const params = Object.fromEntries(query.split("&").filter(Boolean).map(readParam));
  if (name === "v3") {
    return { name: "keys", root: "v3", path: decodePath(path.slice(1)), params };
  }
  if (!path) return { name, root: defaultRoot, path: topOf(defaultRoot), params };
  return { name, root: "v2", path: cleanPath(decodePath(path)), params };
}

/** Return the URL fragment, and render again when it changes. */
export function useHash() {
  const [hash, setHash] = useState(location.hash);
  const follow = () => setHash(location.hash);
  useEventListener(window, "hashchange", follow);
  // A link to the URL that `updateLink` has set causes no "hashchange".
  useEventListener(window, "popstate", follow);
  return hash;
}
