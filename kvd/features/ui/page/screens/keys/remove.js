// The form that deletes a key or a directory.

import { contentsSource } from "../../data/keys.js";
import { useQuery } from "../../data/query.js";
import {
  deleteEntry,
  EDITING_ENDED,
  OUTCOME_UNKNOWN,
  useWrite,
} from "../../data/writes.js";
import { format } from "../../lib/format.js";
import { typeableName } from "../../lib/names.js";
import { link, nameOf, navigate } from "../../lib/paths.js";
import { html, useState } from "../../lib/preact.js";
import { Button } from "../../widgets/controls.js";
import { Name } from "../../widgets/name.js";
import { ManualRefresh } from "../../widgets/status.js";
import { describeContents } from "./entries.js";

const isV2Directory = ({ root, kind }) => root === "v2" && kind === "directory";

/** Describe all that is below a v2 directory, from the query of `contentsSource`. */
function describeV2Contents({ data, error }) {
  if (error) return `, which could not be counted. ${error.message}`;
  if (!data) return ": counting…";
  const directories = format.count(data.directories, "subdirectory", "subdirectories");
  const counts = [format.count(data.keys, "key"), data.directories && directories];
  const hidden = data.hasHidden
    ? ""
    : ", and any hidden keys, which only root can list";
  return `: ${counts.filter(Boolean).join(" and ")}${hidden}.`;
}

function describeScope(entry, contents) {
  if (entry.kind !== "directory") return ".";
  if (entry.root === "v2") return ` and its contents${describeV2Contents(contents)}`;
  return ` and its contents: ${describeContents(entry)}.`;
}

function describeWrite({ state, message }, isForced) {
  if (state === "unknown") return `${OUTCOME_UNKNOWN} ${message}`;
  if (message || !isForced) return message;
  return "Another client modified this. Cancel to see the change, or delete it anyway.";
}

/**
 * Return what the user must type to delete a directory. It is never empty, and has no
 * characters that cannot be typed.
 */
const confirmationOf = ({ path }) => typeableName(nameOf(path) || path);

/** Return the `target` that the user agrees to delete, and whether that `isForced`. */
function useTarget(entry, write) {
  const [opened] = useState(entry);
  const isReplaced = isV2Directory(opened) && entry.kind === "key";
  // A new condition would fail again on a path that changes all the time.
  const isForced = write.state === "conflict" || isReplaced;
  // A deletion without a condition must show what the path has now.
  return { target: isForced || isV2Directory(entry) ? entry : opened, isForced };
}

const Confirmation = ({ expected, onChange }) => html`
  <label>
    <span>
      ${"Type the directory name to confirm: "}
      <b class="mono"><${Name} text=${expected} /></b>
    </span>
    <input
      class="input mono"
      autofocus
      onInput=${(event) => onChange(event.target.value)}
    />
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
  const [write, run] = useWrite(({ state, parent }) => {
    if (state === "applied") navigate(link.keys(root, parent));
  });
  const { target, isForced } = useTarget(entry, write);
  const isDeleting = write.state === "pending" || write.state === "applied";
  const contents = useQuery(isV2Directory(target) && contentsSource(path));
  if (entry.kind === "missing" && !isDeleting) {
    return html`<${AlreadyGone} write=${write} onClose=${onClose} />`;
  }
  const isDirectory = target.kind === "directory";
  const isNamed = !isDirectory || typed === confirmationOf(target);
  const isConfirmed = canEdit && isNamed && contents.state !== "loading";
  const counted = contents.error ? undefined : contents.data;
  const remove = () => run(deleteEntry({ ...target, contents: counted }, { isForced }));
  const submit = (event) => {
    event.preventDefault();
    // Enter submits the form even while it has no button.
    if (isConfirmed && !isDeleting && !isForced) remove();
  };
  const confirmation = html`
    <${Confirmation} expected=${confirmationOf(target)} onChange=${setTyped} />`;
  const isBusy = isDeleting || query.isRefreshing || contents.isRefreshing;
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
    <form class="edit" tabindex="-1" autofocus=${!isDirectory} onSubmit=${submit}>
      <${ManualRefresh} query=${contents} subject="This directory" />
      <p>
        Deletes <b class="mono"><${Name} text=${path} /></b>
        ${describeScope(entry.kind === target.kind ? entry : target, contents)}
      </p>
      ${isDirectory && confirmation}
      <p class="problem" role="alert">
        ${describeWrite(write, isForced)} ${!canEdit && EDITING_ENDED}
      </p>
      <p class="tools" aria-live="polite">
        ${isConfirmed && deleteButton}
        <${Button} disabled=${isDeleting} onClick=${onClose}>Cancel<//>
        ${isConfirmed && isForced && forceButton}
      </p>
    </form>`;
}
