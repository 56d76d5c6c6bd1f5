// The sources of keys, directories and names, for both key spaces.

import { binaryOf, previewOf } from "../lib/bytes.js";
import { clamp } from "../lib/format.js";
import { nameMatcher, sharesStart, spellingsOf } from "../lib/matching.js";
import { ancestorsOf, cleanPath, withSlash } from "../lib/paths.js";
import { useQueries, useQuery } from "./query.js";
import { storeIndex } from "./session.js";
import { countContents, mayReadV2, v2 } from "./v2.js";
import {
  countKeys,
  keyRange,
  listPage,
  prefixRange,
  readableParts,
  readKey,
  scanKeys,
  v3,
} from "./v3.js";

/**
 * @typedef {object} Store
 * @property {Function} readEntry Reads the Entry at a path.
 * @property {Function} readNames Reads a batch of all paths, as `{names, next, index}`.
 * @property {Function} readablePaths Lists what the user may read, as `{path, label}`.
 * @property {Function} watch Yields the updates of one connection: `{changes}`,
 *   `{missedUntil}` or `{isLive}`. It advances its cursor once an update was consumed.
 */

/**
 * What is at a path. A key also has the fields of `decodeValue`, or else `lossyText`.
 *
 * @typedef {object} Entry
 * @property {"key" | "directory" | "missing"} kind
 * @property {"v2" | "v3"} root
 * @property {string} path
 * @property {number} index The store's index or revision when the entry was read.
 * @property {number} [modified] The index or revision of the last change.
 * @property {number} [count] The children of a v2 directory, or all keys of a v3 one.
 * @property {{ttl: number, readAt: number}} [countdown] The seconds left of a v2 TTL.
 * @property {boolean} [isReadable] False for a v2 directory known only by permissions.
 *   It has no `count`, because its children need not exist.
 * @property {string} [lease] The decimal ID of a v3 key's lease.
 */

const RELOADED_NAMES_MAX = 5000;
const SOUGHT_NAMES_MAX = 5000;
const BEHIND_MS = 2000;
const TTL_RECHECK_MS = 3000;

/**
 * How often data is read again even without a known change, such as after a restore.
 */
export const RECHECK_MS = 60_000;

/** @type {Record<"v2" | "v3", Store>} */
export const stores = { v2, v3 };

/**
 * Return an `isOutdated` for data with an `index`, which any write may have changed.
 */
export const isBehindStore =
  (root) =>
  ({ index }, ageMs) =>
    ageMs >= (index < storeIndex(root) ? BEHIND_MS : RECHECK_MS);

/** Return what is left of a countdown. It is negative after its end. */
export const secondsLeft = ({ ttl, readAt }) => ttl - (Date.now() - readAt) / 1000;

/** Return whether to read a TTL of this age again. No watch reports its renewal. */
export const isTtlOutdated = ({ ttl }, ageMs) =>
  ageMs >= clamp((ttl * 1000) / 4, 1000, TTL_RECHECK_MS);

/**
 * Return the source of an Entry. A `quorum` read is linearizable.
 *
 * `lastChange` may return the index of the path's last change, if a watch knows it.
 */
export const entrySource = (root, path, { quorum = false, lastChange } = {}) => ({
  key: [root, "entry", path, quorum],
  lane: quorum ? "leader" : "content",
  isManual: (entry) => root === "v2" && entry.count > RELOADED_NAMES_MAX,
  isOutdated(entry, ageMs) {
    if (entry.countdown && isTtlOutdated(entry.countdown, ageMs)) return true;
    const changed = lastChange?.();
    if (changed === undefined) return isBehindStore(root)(entry, ageMs);
    return entry.index < changed || ageMs >= RECHECK_MS;
  },
  async load(context) {
    const entry = await stores[root].readEntry(path, { quorum }, context);
    return { ...entry, root, path, quorum, readAt: Date.now() };
  },
});

/**
 * Return the Entry whose TTL ends an Entry first: itself, or a v2 directory above it.
 *
 * That is null if it never expires, and undefined if some directory is unknown. The
 * tree loads the same directories, so this costs no further download. A listed child,
 * or a key that is about to be written, can stand in for the Entry.
 */
export function useExpiringEntry(entry) {
  const { read } = useQueries();
  if (!entry || entry.kind === "missing") return null;
  if (entry.root === "v3") return entry.lease ? entry : null;
  // The top directory cannot expire.
  const paths = ancestorsOf("v2", entry.path)?.slice(1);
  const readDirectory = (path) => mayReadV2(path) && read(entrySource("v2", path)).data;
  const above = paths?.map(readDirectory) ?? [undefined];
  const [first] = [entry, ...above]
    .filter((candidate) => candidate?.countdown)
    .sort((a, b) => secondsLeft(a.countdown) - secondsLeft(b.countdown));
  return first ?? (above.every(Boolean) ? null : undefined);
}

/** Return the Query of the Entry at a path, or `{}` if the user may not read it. */
export function useReadableEntry(root, path) {
  const mayRead =
    root === "v2"
      ? mayReadV2(path)
      : readableParts(keyRange(binaryOf(path))).length > 0;
  return useQuery(path && mayRead && entrySource(root, path));
}

/** Return the source of `countContents` for a v2 directory. */
export const contentsSource = (path) => ({
  key: ["v2", "contents", path],
  lane: "leader",
  keepMs: 0,
  isManual: ({ keys, directories }) => keys + directories > RELOADED_NAMES_MAX,
  isOutdated: isBehindStore("v2"),
  load: (context) => countContents(path, context),
});

const v3PageSource = (path, match, start) => ({
  key: ["v3", "page", path, match, start],
  isOutdated: isBehindStore("v3"),
  load(context, previous) {
    // A page keeps its end, so that the following pages stay valid. One whose keys were
    // all deleted does not, or a queue would leave ever more empty pages behind.
    const keepsEnd = previous && (match || previous.children.length > 0);
    const end = keepsEnd ? previous.next : null;
    return listPage({ path, match, start, end }, context);
  },
});

/**
 * Return the loaded part of a directory, restricted to the names that contain `match`.
 *
 * Each item has a `child` and the `query` of its page. If more children follow, the
 * last item has only a query. Pass the visible items to `keepCurrent`.
 *
 * @param queries The result of `useQueries`.
 * @returns {{items: object[], pages: Query[], isComplete: boolean}}
 */
export function readListing(queries, { root, path, match = "", first = "" }) {
  const items = [];
  const pages = [];
  const matches = nameMatcher(match);
  let start = first;
  do {
    const source =
      root === "v2" ? entrySource(root, path) : v3PageSource(path, match, start);
    const query = queries.peek(source);
    const { children = [], next } = query.data ?? {};
    const matching = children.filter(({ name }) => matches(name));
    pages.push(query);
    for (const child of matching) items.push({ child, query });
    // Neither the first page nor an empty one can wait for its rows to become visible.
    if (query.data ? !matching.length : start === first) queries.read(source);
    start = next;
  } while (start);
  const isComplete = Boolean(pages.at(-1).data);
  if (!isComplete) items.push({ query: pages.at(-1) });
  return { items, pages, isComplete };
}

/**
 * Like `readListing`, but load pages until the child at the path `wanted` is listed.
 *
 * Beyond a limit, the listing starts at that child instead, and then `isCut`.
 */
export function readListingUpTo(queries, directory, wanted) {
  const listing = readListing(queries, directory);
  const { items, pages, isComplete } = listing;
  const first = binaryOf(wanted);
  const unloaded = pages.at(-2)?.data.next;
  if (isComplete || !unloaded || first < unloaded) return listing;
  if (items.length > SOUGHT_NAMES_MAX) {
    return { ...readListing(queries, { ...directory, first }), isCut: true };
  }
  keepCurrent(queries, items.slice(-1));
  return listing;
}

/** Return whether it is the end of an item's name that tells it from its neighbors. */
export function differsAtEnd(items, position) {
  const neighbors = [items[position - 1], items[position + 1]];
  const names = neighbors.flatMap((item) => item?.child?.name ?? []);
  return sharesStart(items[position].child.name, names);
}

/** Load and reload the pages that these items of `readListing` belong to. */
export function keepCurrent(queries, items) {
  for (const query of new Set(items.map((item) => item.query))) {
    if (query) queries.read(query.source);
  }
}

const countSource = ({ path }) => ({
  key: ["v3", "count", path],
  lane: "detail",
  isOutdated: isBehindStore("v3"),
  load: (context) => countKeys(path, {}, context),
});

const previewSource = ({ path, modified }) => ({
  key: ["v3", "preview", path],
  lane: "detail",
  isOutdated: (data) => data.modified !== modified,
  async load(context) {
    const { kv } = await readKey(path, {}, context);
    return { modified, ...(kv && previewOf(kv.binary)) };
  },
});

/**
 * Return `{data, error}` with the `count`, or the `size` and `preview`, of a listed
 * child.
 *
 * A v3 listing has only names, because the API cannot limit the size of a response.
 */
export function useChildDetails(child) {
  const sourceOf = child.dir ? countSource : previewSource;
  const query = useQuery(child.root === "v3" && sourceOf(child));
  return child.root === "v3" ? query : { data: child };
}

/**
 * Return the source of all readable paths, as `{batches, count, next}`.
 *
 * It loads batches while `wantsMore(data)` is true, and until `next` is null.
 */
export function namesSource(root, wantsMore) {
  const isPartial = (data) => data.next !== null && wantsMore(data);
  return {
    key: [root, "names"],
    keepMs: 0,
    isPartial,
    isManual: ({ count }) => count > RELOADED_NAMES_MAX,
    isOutdated: isBehindStore(root),
    async load(context, previous) {
      const known =
        previous && isPartial(previous)
          ? previous
          : { batches: [], count: 0, next: "" };
      const { names, next, index } = await stores[root].readNames(known.next, context);
      return {
        batches: [...known.batches, names],
        count: known.count + names.length,
        index: known.index ?? index,
        next,
      };
    },
  };
}

async function findV3Path(text, context) {
  const key = await scanKeys(keyRange(binaryOf(text)), context);
  if (key.kvs.length) return { path: text, isKey: true, index: key.index };
  const path = withSlash(text);
  const { kvs, index } = await scanKeys(prefixRange(binaryOf(path)), context, 1);
  return { path: kvs.length ? path : undefined, index };
}

/**
 * Return the source of the `path` of the readable v3 key or directory that `text`
 * names, and of whether that `isKey`. A directory may lack its final slash.
 */
export const existenceSource = (text) => ({
  key: ["v3", "exists", text],
  isOutdated: isBehindStore("v3"),
  async load(context) {
    let found;
    for (const spelling of spellingsOf(text)) {
      found = await findV3Path(spelling, context);
      if (found.path) break;
    }
    return found;
  },
});

/** Return what a missing Entry's path names in `roots`, as `{root, path}` objects. */
export function useNamesakes({ root, path }, roots) {
  const v2Path = cleanPath(path);
  const searchesV2 =
    root === "v3" && roots.includes("v2") && v2Path !== "/" && mayReadV2(v2Path);
  const v2Entry = useQuery(searchesV2 && entrySource("v2", v2Path)).data;
  const v3Path = useQuery(roots.includes("v3") && existenceSource(path)).data?.path;
  return [
    v2Entry && v2Entry.kind !== "missing" && { root: "v2", path: v2Path },
    v3Path && (root === "v2" || v3Path !== path) && { root: "v3", path: v3Path },
  ].filter(Boolean);
}
