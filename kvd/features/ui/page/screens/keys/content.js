// A key's value and its history.

import { HISTORY_MAX } from "../../data/entry.js";
import { REPLAYED } from "../../data/watch.js";
import { arrayOf, isCopyable, isOmitted, readableText } from "../../lib/bytes.js";
import { format } from "../../lib/format.js";
import { diffValues, isJson } from "../../lib/lines.js";
import { nameOf } from "../../lib/paths.js";
import { html, useMemo, useRef, useState } from "../../lib/preact.js";
import { Button } from "../../widgets/controls.js";
import { Name } from "../../widgets/name.js";
import { WatchNotice } from "../../widgets/status.js";
import { Diff, describeValue, HexDump, Value, VIEWS } from "../../widgets/value.js";

const PREVIEW_BYTES = 4096;
const PREVIEW_VIEWS = ["Text", "Hex"];
const CHANGE_LINES = 12;
const COMPARED_BYTES_MAX = 256_000;
const DOWNLOAD_MS = 10_000;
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

const Heading = ({ title, note, children }) => html`
  <div class="sheet-head">
    <h2>${title}</h2>
    <span class="dim">${note}</span>
    ${children}
  </div>`;

function download({ path, binary }) {
  // With another type, a browser could render the value as a page of the member.
  const blob = new Blob([arrayOf(binary)], { type: "application/octet-stream" });
  const anchor = document.createElement("a");
  anchor.href = URL.createObjectURL(blob);
  anchor.download = nameOf(path) || "value";
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(anchor.href), DOWNLOAD_MS);
}

function ViewChoice({ views, current, onChoose }) {
  const renderView = (name) => html`
    <button aria-pressed=${name === current} onClick=${() => onChoose(name)}>
      ${name}
    </button>`;
  return html`
    <div class="choice" role="group" aria-label="Display format">
      ${views.map(renderView)}
    </div>`;
}

function DownloadableValue({ entry }) {
  const [view, setView] = useState(PREVIEW_VIEWS[0]);
  const start = entry.binary.slice(0, PREVIEW_BYTES);
  const preview =
    view === "Hex"
      ? html`<${HexDump} binary=${start} />`
      : html`<${Value} text=${readableText(start)} view="Raw" />`;
  const kind = entry.isText ? "" : "Binary, ";
  const extent = entry.size > PREVIEW_BYTES ? " (preview)" : "";
  return html`
    <${Heading} title="Value" note=${kind + format.bytes(entry.size) + extent}>
      <${ViewChoice} views=${PREVIEW_VIEWS} current=${view} onChoose=${setView} />
      <${Button} onClick=${() => download(entry)}>Download<//>
    <//>
    ${preview}`;
}

/** Return the positions of the lines that the last update of `text` has changed. */
function useFreshLines(text) {
  const previous = useRef(text);
  return useMemo(() => {
    if (previous.current === text) return null;
    const lines = diffValues(previous.current, text).filter(([sign]) => sign !== "-");
    previous.current = text;
    return new Set(
      lines.flatMap(([sign], position) => (sign === "+" ? [position] : [])),
    );
  }, [text]);
}

function TextValue({ text, size }) {
  const [preferredView, setPreferredView] = useState("Formatted");
  const views = useMemo(
    () => VIEWS.filter((name) => name !== "Formatted" || isJson(text)),
    [text],
  );
  const note = useMemo(() => describeValue(text, size), [text, size]);
  const freshLines = useFreshLines(text);
  const view = views.includes(preferredView) ? preferredView : views[0];
  return html`
    <${Heading} title="Value" note=${note}>
      <${ViewChoice} views=${views} current=${view} onChoose=${setPreferredView} />
    <//>
    <${Value} text=${text} view=${view} freshLines=${freshLines} />`;
}

/** The value of a key's Entry. */
export function KeyValue({ entry }) {
  if (entry.lossyText) {
    const note = "Binary. The v2 API replaces bytes that are not UTF-8.";
    return html`
      <${Heading} title="Value" note=${note} />
      <${Value} text=${entry.lossyText} view="Raw" />`;
  }
  if (entry.text === undefined) return html`<${DownloadableValue} entry=${entry} />`;
  return html`<${TextValue} text=${entry.text} size=${entry.size} />`;
}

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
