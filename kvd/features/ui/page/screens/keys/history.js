// The history of a key.

import { HISTORY_MAX } from "../../data/entry.js";
import { REPLAYED } from "../../data/watch.js";
import { isCopyable, isOmitted } from "../../lib/bytes.js";
import { format } from "../../lib/format.js";
import { html, useState } from "../../lib/preact.js";
import { Button } from "../../widgets/controls.js";
import { Name } from "../../widgets/name.js";
import { WatchNotice } from "../../widgets/status.js";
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

function HistoryItem({ change, onRestore }) {
  const { index, action, version, before, after } = change;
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
        ${!(before && after) && html`<span class="dim">${action}</span>`}
        <${ValueChange} ...${change} />
        ${onRestore && isCopyable(after) && restoreButton}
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

/** The `history` from `useEntry`. `onRestore`, if given, gets the Change to restore. */
export function KeyHistory({ entry, history, onRestore }) {
  const hasNeverExisted =
    entry.kind === "missing" && history.isComplete && !history.changes.length;
  if (hasNeverExisted) return null;
  const isPaused = history.watch?.state === "paused";
  const renderChange = (change) => html`
    <${HistoryItem}
      key=${change.index}
      change=${change}
      onRestore=${change.index !== entry.modified && onRestore}
    />`;
  const olderButton = html`
    <${Button} onClick=${history.loadOlder}>Load older changes<//>`;
  return html`
    <${Heading} title="History" note=${describeHistory(entry.root, history)} />
    ${isPaused && html`<${WatchNotice} watch=${history.watch} />`}
    <ol class="changes">${history.changes.map(renderChange)}</ol>
    ${history.loadOlder && olderButton}`;
}
