// The key editor: a form, a review of the change, and what became of saving it.

import { entrySource, useExpiringEntry } from "../../data/keys.js";
import { useQuery } from "../../data/query.js";
import { perUser, session, storeIndex } from "../../data/session.js";
import { isResultOf, saveKey, useWrite } from "../../data/writes.js";
import { binaryOf, decodeValue, readBinaryFile } from "../../lib/bytes.js";
import { format } from "../../lib/format.js";
import { formatJson, isJson, parsesAsJson } from "../../lib/lines.js";
import { cleanPath, INDEX_TERMS, link, navigate, withSlash } from "../../lib/paths.js";
import { html, useLayoutEffect, useMemo, useRef, useState } from "../../lib/preact.js";
import { Button } from "../../widgets/controls.js";
import { Name } from "../../widgets/name.js";
import { ExactDiff } from "../../widgets/value.js";
import { Expiry } from "./about.js";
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

/** What a form says if editing has timed out. */
export const EDITING_ENDED =
  "Editing is disabled again. " +
  "Enable it in the top bar to continue; your draft is kept.";

/** What a form says if the outcome of its write is unknown. */
export const OUTCOME_UNKNOWN = "The change may or may not have been applied.";

const BREAKS_JSON = "The current value is valid JSON, but the new one is not.";

// About 95 years. The v2 API overflows at much more, and then saves no TTL.
const TTL_SECONDS_MAX = 3_000_000_000;

const asBase = (entry) => (entry.kind === "key" ? entry : null);

function createDraft(entry) {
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

function useDraft(entry) {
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

const toWrite = (root, draft) => ({
  root,
  path: draft.path,
  base: draft.base,
  isDirectory: Boolean(draft.isDirectory),
  binary: storedBinary(draft),
  ttl: draft.ttl === "" ? null : Number(draft.ttl),
  sentAfter: draft.isUnconfirmed ? draft.sentAfter : storeIndex(root),
});

/** Return the fields that make a draft say what the member will do with it. */
function normalize(root, draft) {
  if (root === "v3" || draft.base) return {};
  const namesDirectory = draft.path.endsWith("/") && storedBinary(draft) === "";
  const isDirectory = draft.isDirectory || namesDirectory;
  const slash = !isDirectory && draft.path.endsWith("/");
  return slash ? {} : { path: cleanPath(draft.path), isDirectory };
}

/** Return why a draft cannot be saved, if there is a reason. */
function findProblem({ path, ttl }, entry) {
  const isOpenDirectory = entry.kind === "directory" && path === entry.path;
  if (path === "" || path.endsWith("/") || isOpenDirectory) {
    return "Add a name to the end of the path.";
  }
  if (Number(ttl) <= TTL_SECONDS_MAX) return undefined;
  return `The TTL can be at most ${format.number(TTL_SECONDS_MAX)} seconds.`;
}

const needsFile = ({ text }) => text === undefined;

const PathField = ({ draft, update }) => html`
  <label>
    Path
    <input
      class="input mono"
      value=${draft.path}
      spellcheck=${false}
      onInput=${(event) => update({ path: event.target.value, isUnconfirmed: false })}
    />
  </label>`;

const TextField = ({ draft, update }) => html`
  <textarea
    class="input mono"
    aria-label="Value"
    value=${draft.text}
    spellcheck=${false}
    onInput=${(event) => update({ text: event.target.value, file: undefined })}
  />`;

function FormatButton({ draft: { text }, update }) {
  const isValid = useMemo(() => parsesAsJson(text), [text]);
  return html`
    <${Button}
      disabled=${!isValid}
      title=${isValid ? "Changes only white space." : "The text is not valid JSON."}
      onClick=${() => update({ text: formatJson(text) })}
    >
      Format JSON
    <//>`;
}

const FileSummary = ({ name, binary }) => html`
  <p>New value: ${format.bytes(binary.length)} from <${Name} text=${name} />.</p>`;

function FileField({ draft, update }) {
  const onChange = async (event) => {
    const [file] = event.target.files;
    update({ file: undefined });
    if (file) update({ file: { name: file.name, binary: await readBinaryFile(file) } });
  };
  return html`
    ${draft.file && html`<${FileSummary} ...${draft.file} />`}
    <label>
      ${draft.file ? "Another" : "New"} value, from a file
      <input type="file" required=${!draft.file} onChange=${onChange} />
    </label>`;
}

function TtlField({ draft, update }) {
  const expires = Boolean(draft.base?.lease || draft.base?.countdown);
  return html`
    <label class="lives">
      TTL
      <input
        class="input"
        inputmode="numeric"
        pattern="[0-9]*"
        value=${draft.ttl}
        placeholder=${expires ? "unchanged" : "none"}
        onInput=${(event) => update({ ttl: event.target.value })}
      />
      seconds${expires && " (0 removes the TTL)"}
    </label>`;
}

/**
 * The fields of a draft. A `notice` replaces only the buttons, because it can appear
 * while the user types, and keys that are pressed outside a field are shortcuts.
 */
function DraftForm({ draft, update, problem, notice, onReview, onCancel }) {
  const form = useRef(null);
  useLayoutEffect(() => {
    const isTyping = document.activeElement.matches("input, textarea");
    if (!isTyping) form.current.elements[0].focus();
  }, [Boolean(notice)]);
  const submit = (event) => {
    event.preventDefault();
    if (!notice) onReview();
  };
  const hasText = !draft.isDirectory && !needsFile(draft);
  const valueField = html`
    <${hasText ? TextField : FileField} draft=${draft} update=${update} />`;
  const actions = html`
    <p class="problem" role="alert">${problem}</p>
    <p class="tools">
      <button class="button" disabled=${needsFile(draft) && !draft.file}>Review</button>
      ${hasText && html`<${FormatButton} draft=${draft} update=${update} />`}
      <${Button} onClick=${onCancel}>Cancel<//>
    </p>`;
  return html`
    <form class="edit" ref=${form} onSubmit=${submit}>
      ${!draft.base && html`<${PathField} draft=${draft} update=${update} />`}
      ${!draft.isDirectory && valueField}
      <${TtlField} draft=${draft} update=${update} />
      ${notice ?? actions}
    </form>`;
}

/** Return a draft's value as from `decodeValue`, or null until it has its file. */
function useDraftValue(draft) {
  const isMissing = needsFile(draft) && !draft.file;
  return useMemo(() => (isMissing ? null : decodeValue(storedBinary(draft))), [draft]);
}

function DraftChange({ draft }) {
  const { base, file } = draft;
  const after = useDraftValue(draft);
  const breaksJson = !file && isJson(base?.text ?? "") && !parsesAsJson(draft.text);
  return html`
    ${file && html`<${FileSummary} ...${file} />`}
    <${ExactDiff} before=${base} after=${after} />
    ${breaksJson && html`<p class="problem" role="alert">${BREAKS_JSON}</p>`}`;
}

/** The TTL that a draft sets, and the v2 directory that expires sooner, if any. */
function DraftTtl({ root, draft }) {
  const ttl = Number(draft.ttl);
  const countdown = ttl ? { ttl, readAt: Date.now() } : undefined;
  const written = { root, path: draft.path, countdown };
  const expiring = useExpiringEntry(written);
  const own = ttl ? `TTL: ${format.duration(ttl)}.` : expiring === null && "TTL: none.";
  const inherited = html`<${Expiry} entry=${written} expiring=${expiring} />`;
  return html`<p>${own} ${expiring !== written && inherited}</p>`;
}

function Review({ root, draft, canEdit, isSaving, onSave, onBack }) {
  const setsTtl = draft.ttl !== "" || !draft.base;
  const saveButton = html`
    <${Button} disabled=${isSaving} onClick=${onSave}>
      ${isSaving ? "Saving…" : "Save"}
    <//>`;
  const creation = html`
    <p>
      Creates ${draft.isDirectory && "the directory "}
      <b class="mono"><${Name} text=${draft.path} /></b>.
    </p>`;
  return html`
    <div class="edit">
      ${!draft.base && creation}
      ${!draft.isDirectory && html`<${DraftChange} draft=${draft} />`}
      ${setsTtl && html`<${DraftTtl} root=${root} draft=${draft} />`}
      ${!canEdit && html`<p class="problem">${EDITING_ENDED}</p>`}
      <p class="tools" aria-live="polite">
        ${(canEdit || isSaving) && saveButton}
        <${Button} disabled=${isSaving} onClick=${onBack}>Back<//>
      </p>
    </div>`;
}

function describeConflict(draft, theirs) {
  const index =
    theirs && `${INDEX_TERMS[theirs.root]} ${format.number(theirs.modified)}`;
  if (draft.isUnconfirmed) {
    const change = theirs ? `was modified at ${index}` : "has been deleted";
    return `${OUTCOME_UNKNOWN} The key ${change}, and does not have your value now.`;
  }
  const cause = theirs
    ? `Another client modified this key at ${index}.`
    : "This key was deleted while you were editing it.";
  return `${cause} Your changes have not been saved.`;
}

/** The choice between a draft and `theirs`, the key as it is now, or null. */
function Conflict({ draft, theirs, onResolve, onCancel }) {
  const mine = useDraftValue(draft);
  const column = (title, value) => html`
    <section>
      <h2>${title}</h2>
      <${ExactDiff} before=${draft.base} after=${value} />
    </section>`;
  const keepMine = () => onResolve({ base: theirs });
  const takeTheirs = () => onResolve({ ...createDraft(theirs), file: undefined });
  return html`
    <div class="meanwhile" role="alert">
      <p>${describeConflict(draft, theirs)}</p>
      <div class="both">
        ${column("Their changes", theirs)}
        ${mine && column("Your changes", mine)}
      </div>
      <p class="tools">
        <${Button} onClick=${keepMine}>Keep mine<//>
        ${theirs && html`<${Button} onClick=${takeTheirs}>Use theirs<//>`}
        <${Button} onClick=${onCancel}>Cancel<//>
      </p>
    </div>`;
}

const ValueArrived = ({ onDone }) => html`
  <div class="meanwhile" role="alert">
    <p>The member did not confirm your change, but the key now has your value.</p>
    <p class="tools"><${Button} onClick=${onDone}>Show the key<//></p>
  </div>`;

function describeFailure({ state, message }, draft) {
  if (state === "unknown") return `${OUTCOME_UNKNOWN} ${message}`;
  if (state === "rejected") return message;
  if (draft.isDirectory) return "This path already exists.";
  return draft.base
    ? "This key has changed in the meantime."
    : "This key already exists.";
}

/** Save a draft, and record the Outcome in it, even if the user leaves meanwhile. */
async function saveDraft(root, { draft, update, discard, latest }) {
  const write = toWrite(root, draft);
  update({ isUnconfirmed: true, sentAfter: write.sentAfter });
  const sent = latest();
  const outcome = await saveKey(write);
  // The user may have come back, and changed or discarded the draft.
  if (latest() !== sent) return outcome;
  if (outcome.state === "applied") discard();
  // An earlier attempt stays unconfirmed, although this one has certainly failed.
  else if (outcome.state !== "unknown") update({ isUnconfirmed: draft.isUnconfirmed });
  return outcome;
}

/**
 * Return the Entry at a draft's path if it is known to differ from the draft's base.
 */
function useChangedEntry(draft, openEntry, isSaving) {
  const isElsewhere = draft.path !== openEntry.path;
  const needsCheck = isElsewhere && (draft.isUnconfirmed || draft.base);
  const { data } = useQuery(
    needsCheck && !isSaving && entrySource(openEntry.root, draft.path),
  );
  const current = isElsewhere ? data : openEntry;
  // The watch can report the editor's own write before its response arrives.
  if (!current || isSaving) return null;
  // After a rollback of the store, one revision can have another value.
  const isSame =
    asBase(current)?.modified === draft.base?.modified &&
    current.binary === draft.base?.binary;
  return isSame ? null : current;
}

/** Explain that the Entry at a draft's path has `changed`, and offer the next steps. */
function renderNotice(draft, changed, { resolve, showKey, close }) {
  if (draft.isUnconfirmed && isResultOf(changed, toWrite(changed.root, draft))) {
    return html`<${ValueArrived} onDone=${showKey} />`;
  }
  if (draft.isDuplicate || draft.isDirectory) return null;
  return html`
    <${Conflict}
      draft=${draft}
      theirs=${asBase(changed)}
      onResolve=${resolve}
      onCancel=${close}
    />`;
}

/** The editor of a key's live `entry`. For any other Entry, it creates a key there. */
export function Editor({ entry, canEdit, onClose }) {
  const { draft, update, discard, latest } = useDraft(entry);
  const [step, setStep] = useState({ name: "form" });
  const showForm = (problem) => setStep({ name: "form", problem });
  const close = () => {
    discard();
    onClose();
  };
  const showKey = () => {
    close();
    navigate(link.keys(entry.root, draft.path));
  };
  const [write, run] = useWrite((outcome) => {
    if (outcome.state === "applied") showKey();
    else showForm(describeFailure(outcome, draft));
  });
  const isSaving = write.state === "pending" || write.state === "applied";
  const { isUnconfirmed } = draft;

  const changed = useChangedEntry(draft, entry, isSaving);
  const resolve = (fields) => {
    update({ ...fields, isUnconfirmed: false });
    showForm();
  };
  const notice = changed && renderNotice(draft, changed, { resolve, showKey, close });
  if (step.name === "review" && !notice) {
    return html`
      <${Review}
        root=${entry.root}
        draft=${draft}
        canEdit=${canEdit}
        isSaving=${isSaving}
        onSave=${() => run(saveDraft(entry.root, { draft, update, discard, latest }))}
        onBack=${() => showForm()}
      />`;
  }
  const review = () => {
    const fields = normalize(entry.root, draft);
    const problem = findProblem({ ...draft, ...fields }, entry);
    if (!problem) update(fields);
    setStep({ name: problem ? "form" : "review", problem });
  };
  return html`
    <${DraftForm}
      draft=${draft}
      update=${update}
      problem=${step.problem ?? (isUnconfirmed && OUTCOME_UNKNOWN)}
      notice=${notice}
      onReview=${review}
      onCancel=${close}
    />`;
}
