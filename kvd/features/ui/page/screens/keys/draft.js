// Unsaved edits: how they start, where they are kept, and what they would write.

import { perUser, session, storeIndex } from "../../data/session.js";
import { binaryOf, decodeValue } from "../../lib/bytes.js";
import { format } from "../../lib/format.js";
import { cleanPath, INDEX_TERMS, withSlash } from "../../lib/paths.js";
import { useMemo, useState } from "../../lib/preact.js";
import { placeId } from "./tree-model.js";

/**
 * An unsaved edit. Only the user changes it, never a reload of the key.
 *
 * @typedef {object} Draft
 * @property {Entry | null} base The key that the edit started from. Null creates one.
 * @property {string} path
 * @property {string} [text] Missing if the value cannot be edited as text.
 * @property {string} [original] The text that the editor was opened with.
 * @property {{name: string, binary: string}} [file] The value instead of `text`.
 * @property {string} ttl Seconds as typed. Empty keeps the TTL.
 * @property {boolean} [isDirectory] Whether it creates a v2 directory.
 * @property {boolean} [isDuplicate] Whether it may only create a key, never replace it.
 * @property {boolean} [isUnconfirmed] Whether an attempt to save it may have succeeded.
 * @property {number} [sentAfter] The store's index before that attempt.
 */

// The drafts by the place at which they were started, so that they survive navigation.
const drafts = perUser(() => new Map());

// About 95 years. The v2 API overflows at much more, and then saves no TTL.
const TTL_SECONDS_MAX = 3_000_000_000;

/** Return an Entry if it is a key, and otherwise null. */
export const asBase = (entry) => (entry.kind === "key" ? entry : null);

/** Return the Draft that edits a key's Entry, or creates a key at another Entry. */
export function createDraft(entry) {
  const text = entry.kind === "key" ? entry.text : "";
  const path = entry.kind === "directory" ? withSlash(entry.path) : entry.path;
  return { base: asBase(entry), path, text, original: text, ttl: "" };
}

/** Return the fields of a Draft with exactly this value, which comes from `name`. */
function copyOf({ binary }, name) {
  const { text } = decodeValue(binary);
  const file = text === undefined ? { name, binary } : undefined;
  return { text, original: text, file };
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

const withLineFeeds = (text) => text.replace(/\r\n?/g, "\n");

/**
 * Return the text to store. A textarea turns CR and CRLF into LF. This undoes that if
 * the text is otherwise unchanged, or if all of its lines ended in CRLF.
 */
function storedText({ original = "", text = "" }) {
  if (withLineFeeds(text) === withLineFeeds(original)) return original;
  const usesCrlf = original.includes("\r\n") && !/(?<!\r)\n|\r(?!\n)/.test(original);
  return usesCrlf ? text.replace(/\r?\n/g, "\r\n") : text;
}

const storedBinary = (draft) => draft.file?.binary ?? binaryOf(storedText(draft));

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

/** Return why a draft cannot be saved, if there is a reason. */
export function findProblem({ path, ttl }, entry) {
  const isOpenDirectory = entry.kind === "directory" && path === entry.path;
  if (path === "" || path.endsWith("/") || isOpenDirectory) {
    return "Add a name to the end of the path.";
  }
  if (Number(ttl) <= TTL_SECONDS_MAX) return undefined;
  return `The TTL can be at most ${format.number(TTL_SECONDS_MAX)} seconds.`;
}

/** Return whether a draft's value cannot be edited as text. */
export const needsFile = ({ text }) => text === undefined;

/** Return a draft's value as from `decodeValue`, or null until it has its file. */
export function useDraftValue(draft) {
  const isMissing = needsFile(draft) && !draft.file;
  return useMemo(() => (isMissing ? null : decodeValue(storedBinary(draft))), [draft]);
}
