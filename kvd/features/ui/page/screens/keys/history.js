// The history of a key.

import { HISTORY_MAX } from "../../data/entry.js";
import { REPLAYED } from "../../data/watch.js";
import { isCopyable, isOmitted } from "../../lib/bytes.js";
import { format } from "../../lib/format.js";
import { html, useState } from "../../lib/preact.js";
import { Button } from "../../widgets/controls.js";
import { Name } from "../../widgets/name.js";
import { StampText } from "../../widgets/stamp.js";
import { WatchNotice } from "../../widgets/status.js";
import { UndoButton, UndoDialog } from "../../widgets/undo.js";
import { Diff } from "../../widgets/value.js";
import { Heading } from "./content.js";

const CHANGE_LINES = 12;
const COMPARED_BYTES_MAX = 256_000;
const DIRECTORY_EFFECTS = {
  created: "was created",
  set: "was updated",
  deleted: "was deleted, with all of its keys",
  expired: "expired, with all of its keys",
};
const HISTORY_SCOPES = {
  v2: `among the store's last ${REPLAYED} writes and later ones`,
  v3: "since the last compaction",
};

function ValueChange({ dir, path, kind, before, after }) {
  const [isRequested, setRequested] = useState(false);
  if (dir) {
    const name = html`<${Name} text=${path} />`;
    return html`<p>The directory ${name} ${DIRECTORY_EFFECTS[kind]}.</p>`;
  }
  const sizes = [before, after].filter(Boolean).map(({ size }) => format.bytes(size));
  if (isOmitted(before) || isOmitted(after)) return html`<p>${sizes.join(" → ")}</p>`;
  if (!isRequested && (before?.size ?? 0) + (after?.size ?? 0) > COMPARED_BYTES_MAX) {
    return html`
      <p>${sizes.join(" → ")}</p>
      <${Button} class="button plain" onClick=${() => setRequested(true)}>
        Show diff
      <//>`;
  }
  return html`
    <${Diff} before=${before?.text} after=${after?.text} linesMax=${CHANGE_LINES} />`;
}

function HistoryItem({ change, onRestore, onUndo }) {
  const { index, action, version, stamp, before, after } = change;
  const restoreButton = html`
    <button class="button plain" onClick=${() => onRestore(change)}>
      Restore
    </button>`;
  return html`
    <li>
      <span class="dim" title=${version && `Version ${version}`}>
        ${format.number(index)}
      </span>
      <div>
        ${stamp && html`<p class="dim"><${StampText} stamp=${stamp} /></p>`}
        ${!(before && after) && html`<span class="dim">${action}</span>`}
        <${ValueChange} ...${change} />
        ${onRestore && isCopyable(after) && restoreButton}
        ${onUndo && html`<${UndoButton} onClick=${() => onUndo(index)} />`}
      </div>
    </li>`;
}

function describeHistory(root, { changes, isComplete, error, watch, loadOlder }) {
  if (watch?.state === "paused") return "Not current";
  if (error) return `Could not be loaded. ${error.message}`;
  if (loadOlder) return `The last ${format.count(changes.length, "change")}`;
  if (!isComplete) return "Loading…";
  if (changes.length === HISTORY_MAX) return `The last ${HISTORY_MAX} changes`;
  return `${format.count(changes.length, "change")} ${HISTORY_SCOPES[root]}`;
}

function CompactionNote({ history: { changes, compacted } }) {
  if (!compacted) return null;
  // Before its first version, the key may have existed and been deleted.
  const isCertain = changes.at(-1)?.version > 1;
  return html`
    <p class="dim on">
      A compaction at revision ${format.number(compacted)} has discarded
      ${isCertain ? " the" : " any"} older changes of this key.
    </p>`;
}

/**
 * The `history` from `useEntry`. If the user `canEdit`, a v3 revision can be reviewed,
 * and `onRestore` gets the Change to restore.
 */
export function KeyHistory({ entry, history, canEdit, onRestore }) {
  const [reviewed, setReviewed] = useState(null);
  const compactionNote = html`<${CompactionNote} history=${history} />`;
  const hasNeverExisted =
    entry.kind === "missing" && history.isComplete && !history.changes.length;
  if (hasNeverExisted) return compactionNote;
  const canUndo = canEdit && entry.root === "v3";
  const isPaused = history.watch?.state === "paused";
  const renderChange = (change) => html`
    <${HistoryItem}
      key=${change.index}
      change=${change}
      onRestore=${canEdit && change.index !== entry.modified && onRestore}
      onUndo=${canUndo && change.index > history.compacted && setReviewed}
    />`;
  const olderButton = html`
    <${Button} onClick=${history.loadOlder}>Load older changes<//>`;
  const undoDialog = html`
    <${UndoDialog}
      revision=${reviewed}
      canEdit=${canEdit}
      onClose=${() => setReviewed(null)}
    />`;
  return html`
    <${Heading} title="History" note=${describeHistory(entry.root, history)} />
    ${isPaused && html`<${WatchNotice} watch=${history.watch} />`}
    <ol class="changes">${history.changes.map(renderChange)}</ol>
    ${history.loadOlder && olderButton}
    ${compactionNote}
    ${reviewed && undoDialog}`;
}
