import { REPLAYED } from "../../data/watch.js";
import { arrayOf } from "../../lib/bytes.js";
import { format } from "../../lib/format.js";
import { isJson } from "../../lib/lines.js";
import { html, useState } from "../../lib/preact.js";
import { Diff, describeValue, HexDump, Value, VIEWS } from "../../widgets/value.js";
import { HISTORY_MAX } from "./entry.js";

function Change({ change, restore }) {
  const {
    index,
    action,
    version,
    old,
    new: now,
    old_size: before,
    new_size: after,
  } = change;
  const unseen = (value, size) => value == null && size != null;
  const ends = now == null && after == null;
  return html`<li>
    <span class="dim" title=${version && `Version ${version}`}>${format.number(index)}</span>
    <div>
      ${(ends || (old == null && before == null)) && html`<span class="dim">${action}</span>`}
      ${
        unseen(old, before) || unseen(now, after)
          ? html`<p>${[before, after]
              .filter((size) => size != null)
              .map(format.bytes)
              .join(" → ")}</p>`
          : html`<${Diff} before=${old} after=${now} linesMax=${12} />`
      }
      ${restore && now != null && html`<button class="button plain" onClick=${() => restore(now)}>Restore</button>`}
    </div>
  </li>`;
}

// `restore` is called with an older value.
export function Changes({ root, state: { history, unknown, entry }, restore }) {
  const changes = history?.changes ?? [];
  if (!entry && !changes.length) return null;
  const scope =
    root === "v3"
      ? "since the last compaction"
      : `among the store's last ${REPLAYED} writes and later ones`;
  const count =
    changes.length === HISTORY_MAX
      ? `The last ${HISTORY_MAX} changes`
      : `${format.count(changes.length, "change")} ${scope}`;
  return html`<div class="sheet-head">
      <h2>History</h2>
      <span class="dim">${unknown ? "Could not be loaded" : history || root === "v2" ? count : ""}</span>
    </div>
    <ol class="changes">
      ${changes.map((change) => html`<${Change} key=${change.index} change=${change} restore=${change.index !== entry?.modified && restore} />`)}
    </ol>`;
}

function download({ path, binary }) {
  const anchor = document.createElement("a");
  // With another type, a browser could render the value as a page with the member's origin.
  anchor.href = URL.createObjectURL(
    new Blob([arrayOf(binary)], { type: "application/octet-stream" }),
  );
  anchor.download = path.split("/").pop() || "value";
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(anchor.href), 10_000);
}

export function Content({ entry, fresh }) {
  const [view, setView] = useState(VIEWS[0]);
  const { value, head, size, lossy } = entry;
  if (lossy) {
    return html`<div class="sheet-head"><h2>Value</h2><span class="dim">Binary. The v2 API replaces bytes that are not UTF-8.</span></div>
      <${Value} text=${lossy} view="Raw" />`;
  }
  const save = html`<button class="button" onClick=${() => download(entry)}>Download</button>`;
  if (value == null) {
    return html`<div class="sheet-head">
        <h2>Value</h2>
        <span class="dim">${entry.text ? "" : "Binary, "}${format.bytes(size)}${head?.length < 2 * size && " (preview)"}</span>
        <div class="choice">${save}</div>
      </div>
      <${HexDump} binary=${entry.binary.slice(0, 256)} />`;
  }
  const views = isJson(value) ? VIEWS : VIEWS.slice(1);
  const shown = views.includes(view) ? view : views[0];
  return html`<div class="sheet-head">
      <h2>Value</h2>
      <span class="dim">${describeValue(value, size)}</span>
      <div class="choice" role="group" aria-label="Display format">
        ${views.map((name) => html`<button aria-pressed=${name === shown} onClick=${() => setView(name)}>${name}</button>`)}
      </div>
    </div>
    <${Value} text=${value} view=${shown} freshLines=${fresh} />`;
}
