// The comparison of a draft with the stored key: before saving, and after a conflict.

import { useExpiringEntry, useReadableEntry } from "../../data/keys.js";
import { EDITING_ENDED, OUTCOME_UNKNOWN } from "../../data/writes.js";
import { format } from "../../lib/format.js";
import { isJson, parsesAsJson } from "../../lib/lines.js";
import { INDEX_TERMS, link } from "../../lib/paths.js";
import { html } from "../../lib/preact.js";
import { Button } from "../../widgets/controls.js";
import { Name } from "../../widgets/name.js";
import { Waiting } from "../../widgets/status.js";
import { ExactDiff } from "../../widgets/value.js";
import { Expiry } from "./about.js";
import { createDraft, useDraftValue } from "./draft.js";
import { FileSummary } from "./draft-form.js";

const BREAKS_JSON = "The current value is valid JSON, but the new one is not.";

function DraftChange({ draft }) {
  const { base, file } = draft;
  const after = useDraftValue(draft);
  const breaksJson =
    !file && isJson(base?.text ?? "") && !parsesAsJson(draft.value?.text);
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

function PathTaken({ entry: { root, path, kind }, onBack }) {
  return html`
    <div class="edit" tabindex="-1" autofocus>
      <p class="problem" role="alert">This ${kind} already exists.</p>
      <p>
        Choose another path, or open${" "}
        <a class="mono" href=${link.keys(root, path)}><${Name} text=${path} /></a>.
      </p>
      <p class="tools"><${Button} onClick=${onBack}>Back<//></p>
    </div>`;
}

/** What saving a draft would change, and the button that saves it. */
export function Review({ root, draft, canEdit, isSaving, onSave, onBack }) {
  const target = useReadableEntry(root, draft.base || isSaving ? "" : draft.path);
  if (target.state === "loading") {
    return html`<div class="edit" tabindex="-1" autofocus><${Waiting} /></div>`;
  }
  if (target.data && target.data.kind !== "missing") {
    return html`<${PathTaken} entry=${target.data} onBack=${onBack} />`;
  }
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
    <div class="edit" tabindex="-1" autofocus>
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
export function Conflict({ draft, theirs, onResolve, onCancel }) {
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
