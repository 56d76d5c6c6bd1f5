// Unsaved edits: how they start, where they are kept, and what they would write.

import { perUser, session, storeIndex } from "../../data/session.js";
import { binaryOf, decodeValue } from "../../lib/bytes.js";
import { format } from "../../lib/format.js";
import { toEditable, toStored } from "../../lib/line-ends.js";
import { cleanPath, INDEX_TERMS, isPrefix, withSlash } from "../../lib/paths.js";
import { useMemo, useState } from "../../lib/preact.js";
import { placeId } from "./tree-model.js";

/**
 * An unsaved edit. Only the user changes it, never a reload of the key.
 *
 * @typedef {object} Draft
 * @property {Entry | null} base The key that the edit started from. Null creates one.
 * @property {string} path
 * @property {EditableText} [value] Missing if the value cannot be edited as text.
 * @property {EditableText} [original] The value that the editor was opened with.
 * @property {{name: string, binary: string}} [file] The value instead of `value`.
 * @property {string} ttl Seconds as typed. Empty keeps the TTL.
 * @property {boolean} [isDirectory] Whether it creates a v2 directory.
 * @property {boolean} [isDuplicate] Whether it may only create a key, never replace it.
 * @property {boolean} [keepsSlashes] Whether a doubled slash in `path` is intended.
 * @property {boolean} [isUnconfirmed] Whether an attempt to save it may have succeeded.
 * @property {number} [sentAfter] The store's index before that attempt.
 */

// The drafts by the place at which they were started, so that they survive navigation.
const drafts = perUser(() => new Map());

// About 95 years. The v2 API overflows at much more, and then saves no TTL.
const TTL_SECONDS_MAX = 3_000_000_000;

/** Return an Entry if it is a key, and otherwise null. */
export const asBase = (entry) => (entry.kind === "key" ? entry : null);

/** Return the fields of a Draft that starts with this text, which may be missing. */
function startWith(text) {
  const value = text === undefined ? undefined : toEditable(text);
  return { value, original: value };
}

/** Return the Draft that edits a key's Entry, or creates a key at another Entry. */
export function createDraft(entry) {
  const text = entry.kind === "key" ? entry.text : "";
  const needsSlash = entry.kind === "directory" && !isPrefix(entry.root, entry.path);
  const path = needsSlash ? withSlash(entry.path) : entry.path;
  return { base: asBase(entry), path, ...startWith(text), ttl: "" };
}

/** Return the fields of a Draft with exactly this value, which comes from `name`. */
function copyOf({ binary }, name) {
  const { text } = decodeValue(binary);
  const file = text === undefined ? { name, binary } : undefined;
  return { ...startWith(text), file };
}

/** Make the editor of an Entry open with the value that a Change has written. */
export function startRestore(entry, { index, after }) {
  const name = `${INDEX_TERMS[entry.root]} ${format.number(index)}`;
  drafts().set(placeId(entry), { ...createDraft(entry), ...copyOf(after, name) });
}

/** Make the editor of a key's Entry open with a new key that has the same value. */
export function startDuplicate(entry) {
  drafts().set(placeId(entry), {
    ...copyOf(entry, entry.path),
    base: null,
    path: `${entry.path}-copy`,
    ttl: "",
    isDuplicate: true,
  });
}

/** Make the editor of a v2 Entry open with a new directory. */
export function startDirectory(entry) {
  drafts().set(placeId(entry), { ...createDraft(entry), isDirectory: true });
}

/**
 * Return whether an edit that was started at this place is neither saved nor canceled.
 */
export const hasDraft = (place) => drafts().has(placeId(place));

addEventListener("beforeunload", (event) => {
  if (session.me && drafts().size > 0) event.preventDefault();
});

/** Keep the Draft of an Entry's place, as `{draft, update, discard, latest}`. */
export function useDraft(entry) {
  const kept = drafts();
  const id = placeId(entry);
  const [draft, setDraft] = useState(() => kept.get(id) ?? createDraft(entry));
  const update = (fields) => {
    kept.set(id, { ...(kept.get(id) ?? draft), ...fields });
    setDraft(kept.get(id));
  };
  return { draft, update, discard: () => kept.delete(id), latest: () => kept.get(id) };
}

const storedBinary = ({ file, value }) =>
  file?.binary ?? (value ? binaryOf(toStored(value)) : "");

/** Return the argument of `saveKey` that saves a draft. */
export const toWrite = (root, draft) => ({
  root,
  path: draft.path,
  base: draft.base,
  isDirectory: Boolean(draft.isDirectory),
  binary: storedBinary(draft),
  ttl: draft.ttl === "" ? null : Number(draft.ttl),
  sentAfter: draft.isUnconfirmed ? draft.sentAfter : storeIndex(root),
});

/** Return the fields that make a draft say what the member will do with it. */
export function normalize(root, draft) {
  if (root === "v3" || draft.base) return {};
  const namesDirectory = draft.path.endsWith("/") && storedBinary(draft) === "";
  const isDirectory = draft.isDirectory || namesDirectory;
  const slash = !isDirectory && draft.path.endsWith("/");
  return slash ? {} : { path: cleanPath(draft.path), isDirectory };
}

const countDoubledSlashes = (path) => path.match(/\/(?=\/)/g)?.length ?? 0;

/**
 * Return whether a draft's path has a doubled slash that the open Entry's lacks. That
 * is usually a slash typed after the directory's own. Only v3 would store it.
 */
export const addsDoubledSlash = ({ path }, entry) =>
  entry.root === "v3" && countDoubledSlashes(path) > countDoubledSlashes(entry.path);

/** Return why a draft cannot be saved, if there is a reason. */
export function findProblem(draft, entry) {
  const { path, ttl } = draft;
  const isOpenDirectory = entry.kind === "directory" && path === entry.path;
  if (path === "" || path.endsWith("/") || isOpenDirectory) {
    return "Add a name to the end of the path.";
  }
  if (addsDoubledSlash(draft, entry) && !draft.keepsSlashes) {
    return "The path has two slashes in a row. Remove one, or choose to keep them.";
  }
  if (Number(ttl) <= TTL_SECONDS_MAX) return undefined;
  return `The TTL can be at most ${format.number(TTL_SECONDS_MAX)} seconds.`;
}

/** Return whether a draft's value cannot be edited as text. */
export const needsFile = ({ value }) => value === undefined;

/** Return a draft's value as from `decodeValue`, or null until it has its file. */
export function useDraftValue(draft) {
  const isMissing = needsFile(draft) && !draft.file;
  return useMemo(() => (isMissing ? null : decodeValue(storedBinary(draft))), [draft]);
}
