// The rows of the key tree, derived from the listings of its open directories.
//
// A "place" is anything that has a `root` and a `path`, such as a route or an entry.

import { keepCurrent, readListing, readListingUpTo } from "../../data/keys.js";
import { useQueries } from "../../data/query.js";
import { perUser } from "../../data/session.js";
import { ancestorsOf, isPrefix, parentOf, topOf, viewState } from "../../lib/paths.js";
import { useLayoutEffect, useMemo, useRef, useState } from "../../lib/preact.js";

/**
 * @typedef {object} TreeRow
 * @property {object} [child] Missing in a row that stands for children not listed.
 * @property {Query} [query] The page that has this row, unless its children are left
 *   out.
 * @property {object[]} items The listing that has this row.
 * @property {number} level
 * @property {number} position Among its siblings.
 * @property {number} siblings Their number, including this row, or -1 if it is unknown.
 * @property {boolean} isOpen
 * @property {number} [count] The children of an open v2 directory.
 */

const UNFOLDED_ROWS = 24;

// Whether each directory is open, by its place's ID. One that is absent may be
// unfolded.
const openStates = perUser(() => new Map());

/** Return a string that identifies a place. */
export const placeId = ({ root, path }) => root + path;

/** Return whether two places, either of which may be missing, are the same. */
export const isSamePlace = (a, b) =>
  Boolean(a && b) && a.root === b.root && a.path === b.path;

const topDirectory = (root) => ({ root, path: topOf(root), name: root, dir: true });

const isOpen = (child) => Boolean(child?.dir && openStates().get(placeId(child)));

const trailOf = ({ root, path }) => [...(ancestorsOf(root, path) ?? []), path];

/**
 * Flatten the open directories. The listing of `filtered` is restricted to its `match`.
 * Those above the `selected` place are loaded as far as that place.
 */
function buildRows(queries, roots, filtered, selected) {
  const rows = [];
  const trail = trailOf(selected);
  const list = (place) => {
    const directory = isSamePlace(place, filtered) ? filtered : place;
    const depth = place.root === selected.root ? trail.indexOf(place.path) : -1;
    const wanted = depth >= 0 && trail[depth + 1];
    return wanted
      ? readListingUpTo(queries, directory, wanted)
      : readListing(queries, directory);
  };
  const addRows = ({ items, isComplete, isCut }, level) => {
    const siblings = isComplete && !isCut ? items.length : -1;
    if (isCut) rows.push({ level });
    for (const [position, { child, query }] of items.entries()) {
      const listing = isOpen(child) ? list(child) : null;
      const count = listing?.pages[0].data?.count;
      rows.push({
        child,
        query,
        items,
        level,
        position,
        siblings,
        isOpen: Boolean(listing),
        count,
      });
      if (listing) addRows(listing, level + 1);
    }
  };
  const tops = roots.map(topDirectory);
  if (tops.length > 1) {
    addRows({ items: tops.map((child) => ({ child })), isComplete: true }, 0);
  } else if (isOpen(tops[0])) {
    addRows(list(tops[0]), 0);
  }
  return rows;
}

/**
 * Close the directories that are too long to be loaded completely, except for the
 * `selected` place and those above it. Their next page would push it out of view.
 */
function closeLongDirectories(queries, rows, selected) {
  const trail = trailOf(selected);
  for (const { child } of rows.filter((row) => row.isOpen)) {
    if (child.root === selected.root && trail.includes(child.path)) continue;
    const { pages, isComplete } = readListing(queries, child);
    if (pages.length > 1 && !isComplete) openStates().set(placeId(child), false);
  }
}

/** Descend from the top through open directories that have no siblings. */
function firstBranch(queries, root) {
  let directory = topDirectory(root);
  while (true) {
    const { items } = readListing(queries, directory);
    if (items.length !== 1 || !isOpen(items[0].child)) return directory;
    keepCurrent(queries, items);
    directory = items[0].child;
  }
}

/** Return the directory that the panel lists, or that contains the open key. */
function currentDirectory(queries, { root, path }, entry) {
  if (path === topOf(root)) return firstBranch(queries, root);
  const isDirectory = isPrefix(root, path) || entry?.kind === "directory";
  return { root, path: isDirectory ? path : parentOf(root, path) };
}

/**
 * Decide on the next directory to unfold, top first, as `{directory, fits}` or null.
 *
 * A v2 listing may be a large download, so it is unfolded only if it has no siblings.
 */
function nextUnfolding(queries, rows, root) {
  const hasSpace = root === "v3" && rows.length < UNFOLDED_ROWS;
  const isUndecided = ({ child }) =>
    child?.dir && child.root === root && !openStates().has(placeId(child));
  const [row] = rows
    .filter(
      ({ siblings, level }) => hasSpace || (siblings === 1 && level < UNFOLDED_ROWS),
    )
    .filter(isUndecided)
    .sort((a, b) => a.level - b.level);
  if (!row) return null;
  const { items, pages } = readListing(queries, row.child);
  if (!pages[0].data) return null;
  const fits = row.siblings === 1 || rows.length + items.length <= UNFOLDED_ROWS;
  return { directory: row.child, fits };
}

/**
 * Return the filter of a directory as `[match, setMatch]`. It lasts while the directory
 * does, and each entry of the browser's history has its own copy for Back.
 */
function useMatch(directory) {
  const [, rerender] = useState();
  const previous = useRef({});
  const id = placeId(directory);
  const view = viewState();
  view.matches ??= new Map();
  if (!view.matches.has(id)) {
    view.matches.set(id, previous.current.id === id ? previous.current.match : "");
  }
  const match = view.matches.get(id);
  previous.current = { id, match };
  const setMatch = (text) => {
    view.matches.set(id, text);
    rerender({});
  };
  return [match, setMatch];
}

/**
 * Return the tree for a route and its Entry, as `{rows, directory, setOpen, setMatch}`.
 *
 * The tree opens the directories above the route. At the top, it opens as many as fit
 * on a screen. `setMatch` filters the names in the current `directory`.
 */
export function useKeyTree(roots, route, entry) {
  const { root, path } = route;
  const queries = useQueries();
  const [, rerender] = useState();
  const setOpen = (place, isOpened) => {
    openStates().set(placeId(place), isOpened);
    rerender({});
  };

  const current = currentDirectory(queries, route, entry);
  const [match, setMatch] = useMatch(current);
  const directory = { ...current, match };

  const isTop = path === topOf(root);
  useLayoutEffect(() => {
    const revealed = isTop ? [path] : (ancestorsOf(root, path) ?? []);
    for (const ancestor of revealed) setOpen({ root, path: ancestor }, true);
  }, [root, path]);

  const currentRows = () => buildRows(queries, roots, directory, route);
  // An effect would run after the tree has scrolled to the selected row.
  useMemo(() => closeLongDirectories(queries, currentRows(), route), [root, path]);
  const rows = currentRows();
  const unfolding = isTop && !directory.match && nextUnfolding(queries, rows, root);
  useLayoutEffect(() => {
    if (unfolding) setOpen(unfolding.directory, unfolding.fits);
  });
  return { rows, directory, setOpen, setMatch };
}
