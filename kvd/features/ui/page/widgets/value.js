// Values and diffs, as lines of text.

import { binaryOf, isOmitted } from "../lib/bytes.js";
import { format } from "../lib/format.js";
import {
  diffExactly,
  diffValues,
  hexLines,
  isJson,
  linesOf,
  markInvisible,
  plainLines,
} from "../lib/lines.js";
import { html, useMemo, useState } from "../lib/preact.js";
import { useVirtualList } from "./virtual-list.js";

const LINE_PX = 20;
const RENDERED_LINES_MAX = 200;
const WRAPPED_LINES_MAX = 100;
const HEX_BYTES_MAX = 4096;
const REVIEW_CONTEXT_LINES = 3;
const DIFF_TAGS = { "-": "del", "+": "ins", " ": "div" };

/** The ways in which `Value` can show text. */
export const VIEWS = ["Formatted", "Raw", "Hex"];

/** Keep the changed lines of a diff and their context, without common indentation. */
function excerpt(diff, contextLines) {
  const isNearChange = (_, position) =>
    diff
      .slice(Math.max(0, position - contextLines), position + contextLines + 1)
      .some(([sign]) => sign !== " ");
  const kept = diff
    .filter(isNearChange)
    .map(([sign, line]) => [sign, markInvisible(line)]);
  const indent = kept
    .filter(([, line]) => line)
    .reduce((least, [, line]) => Math.min(least, line.search(/\S|$/)), Infinity);
  return kept.map(([sign, line]) => [sign, line.slice(indent)]);
}

/** The difference between two texts, either of which may be missing. */
export function Diff({
  before,
  after,
  compare = diffValues,
  contextLines = 0,
  linesMax = 60,
}) {
  const [isExpanded, setExpanded] = useState(false);
  const lines = useMemo(
    () => excerpt(compare(before, after), contextLines),
    [before, after, compare, contextLines],
  );
  if (!lines.length) return html`<p class="dim">Value unchanged.</p>`;
  const shown = isExpanded ? lines : lines.slice(0, linesMax);
  const expandButton = html`
    <button type="button" class="button plain" onClick=${() => setExpanded(true)}>
      ${format.count(lines.length - shown.length, "more line")}
    </button>`;
  return html`
    <div class="diff">
      ${shown.map(([sign, line]) => html`<${DIFF_TAGS[sign]}>${line || " "}<//>`)}
      ${shown.length < lines.length && expandButton}
    </div>`;
}

function describeSize(value) {
  if (!value) return "No key";
  if (value.size === undefined) return "A binary value";
  return format.count(value.size, "byte") + (value.isText ? "" : " (binary)");
}

function describeByteChange(before, after) {
  if (before === undefined || after === undefined) return "";
  if (before === after) return "Value unchanged.";
  let offset = 0;
  while (before[offset] === after[offset]) offset += 1;
  return `The first difference is at offset ${format.number(offset)}.`;
}

/** Every difference between two results of `decodeValue`. Either may be missing. */
export function ExactDiff({ before, after }) {
  const isByteChange = isOmitted(before) || isOmitted(after);
  const hasText = (before?.text ?? after?.text) !== undefined;
  const diff = html`
    <${Diff}
      before=${before?.text}
      after=${after?.text}
      compare=${diffExactly}
      contextLines=${REVIEW_CONTEXT_LINES}
    />`;
  const note = isByteChange && describeByteChange(before?.binary, after?.binary);
  return html`
    ${hasText && diff}
    <p class="dim">${describeSize(before)} → ${describeSize(after)}. ${note}</p>`;
}

const renderToken = ([className, text]) =>
  className ? html`<span class=${className}>${text}</span>` : text;

/** Numbered lines. `layout` is "", "hex" or "wrap". */
function Lines({ lines, layout, freshLines }) {
  const { listRef, ...visible } = useVirtualList(
    lines.length,
    LINE_PX,
    RENDERED_LINES_MAX,
  );
  // Wrapped lines differ in height, so all of them are rendered.
  const { first, end, padding } = layout === "wrap" ? { first: 0 } : visible;
  const rows = lines.slice(first, end).map((line, offset) => {
    const position = first + offset;
    const className = freshLines?.has(position) ? "fresh" : "";
    return html`
      <div key=${position} data-line=${position + 1} class=${className}>
        ${line.map(renderToken)}
      </div>`;
  });
  return html`
    <div class="code ${layout}" tabindex="0" role="region" aria-label="Value">
      <div class="lines" ref=${listRef} style=${padding}>${rows}</div>
    </div>`;
}

/** A hex dump of the start of a binary string. */
export function HexDump({ binary }) {
  const lines = useMemo(() => hexLines(binary.slice(0, HEX_BYTES_MAX)), [binary]);
  const note = `Showing the first ${format.bytes(HEX_BYTES_MAX)}.`;
  return html`
    <${Lines} lines=${lines} layout="hex" />
    ${binary.length > HEX_BYTES_MAX && html`<p class="dim">${note}</p>`}`;
}

/** Text in one of the `VIEWS`. `freshLines` is a set of line positions to highlight. */
export function Value({ text, view, freshLines }) {
  return useMemo(() => {
    if (text === "") return html`<p class="dim empty">Empty value.</p>`;
    if (view === "Hex") return html`<${HexDump} binary=${binaryOf(text)} />`;
    const lines = view === "Raw" ? plainLines(text) : linesOf(text);
    const layout = view === "Raw" && lines.length <= WRAPPED_LINES_MAX ? "wrap" : "";
    return html`<${Lines} lines=${lines} layout=${layout} freshLines=${freshLines} />`;
  }, [text, view, freshLines]);
}

/** Describe text of `size` bytes: "JSON, 209 bytes, stored on one line". */
export function describeValue(text, size) {
  const bytes = format.bytes(size);
  const lineCount = text.split("\n").length;
  if (isJson(text)) {
    return lineCount === 1 ? `JSON, ${bytes}, stored on one line` : `JSON, ${bytes}`;
  }
  return lineCount === 1 ? bytes : `${bytes}, ${format.count(lineCount, "line")}`;
}
