import { decodePath, topOf } from "../lib/paths.js";
import { useLayoutEffect, useState } from "../lib/preact.js";

// "#/keys/a/b?c=d" -> {name: "keys", root: "v2", path: "/a/b", params: {c: "d"}}
// Without a path, the root is `home`, the API that has the user's keys.
export function readRoute(hash, home) {
  const [, name, path, query] = /^#\/([^/?]*)([^?]*)\??(.*)$/.exec(hash) ?? [
    "",
    "keys",
    "",
    "",
  ];
  const pairs = query.split("&").filter(Boolean);
  const params = Object.fromEntries(
    pairs.map((pair) => /^([^=]*)=?(.*)$/s.exec(pair).slice(1).map(decodePath)),
  );
  if (name === "v3")
    return { name: "keys", root: "v3", path: decodePath(path.slice(1)), params };
  return path
    ? { name, root: "v2", path: decodePath(path).replace(/(.)\/$/s, "$1"), params }
    : { name, root: home, path: topOf(home), params };
}

export function useHash() {
  const [hash, setHash] = useState(location.hash);
  useLayoutEffect(() => {
    const update = () => setHash(location.hash);
    addEventListener("hashchange", update);
    return () => removeEventListener("hashchange", update);
  }, []);
  return hash;
}
