// The form that deletes a key or a directory.

import { deleteEntry, useWrite } from "../../data/writes.js";
import { encodeName, link, nameOf, navigate, parentOf } from "../../lib/paths.js";
import { html, useState } from "../../lib/preact.js";
import { Button } from "../../widgets/controls.js";
import { ManualRefresh } from "../../widgets/status.js";
import { EDITING_ENDED, OUTCOME_UNKNOWN } from "./editor.js";
import { describeContents } from "./entries.js";

function describeScope(entry) {
  if (entry.kind !== "directory") return ".";
  const nested = entry.root === "v2" ? ", including subdirectories" : "";
  return ` and its contents: ${describeContents(entry)}${nested}.`;
}

function describeWrite({ state, message }) {
  if (state === "unknown") return `${OUTCOME_UNKNOWN} ${message}`;
  if (state !== "conflict") return message;
  return "Another client modified this. Cancel to see the change, or delete it anyway.";
}

/**
 * Return what the user must type to delete a directory. It is never empty, and has no
 * characters that cannot be typed.
 */
const confirmationOf = ({ path }) =>
  (nameOf(path) || path).replace(/\p{C}/gu, encodeName);

/** Return the Entry that the user agrees to delete. */
function useTarget(entry, isForced) {
  const [opened] = useState(entry);
  // A deletion without a condition must show what the path has now.
  const isV2Directory = entry.root === "v2" && entry.kind === "directory";
  return isForced || isV2Directory ? entry : opened;
}

const Confirmation = ({ expected, onChange }) => html`
  <label>
    <span>Type the directory name to confirm: <b class="mono">${expected}</b></span>
    <input class="input mono" onInput=${(event) => onChange(event.target.value)} />
  </label>`;

const AlreadyGone = ({ write, onClose }) => html`
  <div class="meanwhile" role="alert">
    <p>
      ${write.state === "unknown" && "The member did not confirm the deletion. "}
      This path no longer exists.
    </p>
    <p class="tools"><${Button} onClick=${onClose}>Close<//></p>
  </div>`;

/** The form that deletes the open `entry`, which `query` keeps current. */
export function DeleteForm({ entry, query, canEdit, onClose }) {
  const { root, path } = entry;
  const [typed, setTyped] = useState("");
  const [write, run] = useWrite(({ state }) => {
    if (state === "applied") navigate(link.keys(root, parentOf(root, path)));
  });
  // A new condition would fail again on a path that changes all the time.
  const isForced = write.state === "conflict";
  const target = useTarget(entry, isForced);
  const isDeleting = write.state === "pending" || write.state === "applied";
  if (entry.kind === "missing" && !isDeleting) {
    return html`<${AlreadyGone} write=${write} onClose=${onClose} />`;
  }
  const isDirectory = target.kind === "directory";
  const isConfirmed = canEdit && (!isDirectory || typed === confirmationOf(target));
  const remove = () => run(deleteEntry(target, { isForced }));
  const submit = (event) => {
    event.preventDefault();
    // Enter submits the form even while it has no button.
    if (isConfirmed && !isDeleting && !isForced) remove();
  };
  const confirmation = html`
    <${Confirmation} expected=${confirmationOf(target)} onChange=${setTyped} />`;
  const isBusy = isDeleting || query.isRefreshing;
  const deleteButton = html`
    <button class="button danger" disabled=${isBusy || isForced}>
      ${isDeleting ? "Deleting…" : "Delete"}
    </button>`;
  // This is a separate button, so that a repeated click or Enter cannot force anything.
  const forceButton = html`
    <${Button} class="button danger" disabled=${isBusy} onClick=${remove}>
      Delete anyway
    <//>`;
  return html`
    <form class="edit" onSubmit=${submit}>
      <${ManualRefresh} query=${query} subject="This directory" />
      <p>Deletes <b class="mono">${path}</b>${describeScope(target)}</p>
      ${isDirectory && confirmation}
      <p class="problem" role="alert">
        ${describeWrite(write)} ${!canEdit && EDITING_ENDED}
      </p>
      <p class="tools" aria-live="polite">
        ${isConfirmed && deleteButton}
        <${Button} disabled=${isDeleting} onClick=${onClose}>Cancel<//>
        ${isConfirmed && isForced && forceButton}
      </p>
    </form>`;
}
