// A key's value.

import { arrayOf, readableText } from "../../lib/bytes.js";
import { format } from "../../lib/format.js";
import { diffValues, isJson } from "../../lib/lines.js";
import { nameOf } from "../../lib/paths.js";
import { html, useMemo, useRef, useState } from "../../lib/preact.js";
import { Button } from "../../widgets/controls.js";
import { describeValue, HexDump, Value, VIEWS } from "../../widgets/value.js";

const PREVIEW_BYTES = 4096;
const PREVIEW_VIEWS = ["Text", "Hex"];
const DOWNLOAD_MS = 10_000;

/** The heading of a part of the panel. Its `children` are controls. */
export const Heading = ({ title, note, children }) => html`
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
