import { format } from "../lib/format.js";
import { compareLines, isJson, linesOf, plainLines, textLines } from "../lib/lines.js";
import { h, html, useMemo, useState } from "../lib/preact.js";
import { useWindow } from "./virtual-list.js";

// Show a diff with `around` lines of context. A missing value is null.
export function Diff({ old, now, around = 0, max = 60 }) {
  const [whole, setWhole] = useState(false);
  const lines = useMemo(() => {
    const a = old == null ? [] : textLines(old);
    const b = now == null ? [] : textLines(now);
    const all = compareLines(a, b);
    const near = new Set();
    all.forEach(([kind], at) => {
      if (kind !== " ") for (let i = at - around; i <= at + around; i += 1) near.add(i);
    });
    const chosen = all.filter((_, at) => near.has(at));
    const indents = chosen.map(([, line]) => line.search(/\S|$/));
    const indent = indents.reduce(
      (least, size, at) => (chosen[at][1] ? Math.min(least, size) : least),
      99,
    );
    return chosen.map(([kind, line]) => [kind, line.slice(indent)]);
  }, [old, now, around]);
  if (!lines.length) return html`<p class="dim">Value unchanged.</p>`;
  const shown = whole ? lines : lines.slice(0, max);
  const tag = { "-": "del", "+": "ins", " ": "div" };
  return html`<div class="diff">
    ${shown.map(([kind, line]) => h(tag[kind], null, line || " "))}
    ${
      shown.length < lines.length &&
      html`<button class="button plain" onClick=${() => setWhole(true)}>
      ${format.count(lines.length - shown.length, "more line")}
    </button>`
    }
  </div>`;
}

const LINE_PX = 20;

// Numbered lines, of which only the visible ones are rendered. `fresh` holds lines to highlight.
function Lines({ lines, fresh, look }) {
  const wrap = look === "wrap";
  const [list, ...seen] = useWindow(lines.length, LINE_PX, 200);
  const [first, last] = wrap ? [0, lines.length] : seen;
  const space = {
    paddingTop: `${first * LINE_PX}px`,
    paddingBottom: `${(lines.length - last) * LINE_PX}px`,
  };
  return html`<div class=${`code ${look}`} tabindex="0" role="region" aria-label="Value">
    <div class="lines" ref=${list} style=${space}>
      ${lines.slice(first, last).map(
        (line, at) =>
          html`<div key=${first + at} data-line=${first + at + 1} class=${fresh?.has(first + at) ? "fresh" : ""}>
            ${line.map(([kind, text]) => (kind ? html`<span class=${kind}>${text}</span>` : text))}
          </div>`,
      )}
    </div>
  </div>`;
}

const HEX_MAX = 4096;
const WRAPPED_MAX = 100;

function hexLines(bytes) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const part = [...bytes.slice(at, at + 16)];
    const hex = part.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const text = part
      .map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : "·"))
      .join("");
    lines.push([
      ["p", at.toString(16).padStart(6, "0") + "  "],
      ["", hex.padEnd(49)],
      ["k", text],
    ]);
  }
  return lines;
}

// Show a value in one of the VIEWS. `head` has a binary value's first bytes in hex.
export function Value({ text, head, view = "Formatted", fresh }) {
  const lines = useMemo(() => {
    if (head != null)
      return hexLines(
        Uint8Array.from(head.match(/../g) ?? [], (pair) => parseInt(pair, 16)),
      );
    if (view === "Hex")
      return hexLines(new TextEncoder().encode(text).slice(0, HEX_MAX));
    return view === "Formatted" ? linesOf(text) : plainLines(text);
  }, [text, head, view]);
  if (text === "") return html`<p class="dim empty">Empty value.</p>`;
  const hex = head != null || view === "Hex";
  const look = hex
    ? "hex"
    : view === "Raw" && lines.length <= WRAPPED_MAX
      ? "wrap"
      : "";
  return html`<${Lines} lines=${lines} fresh=${fresh} look=${look} />
    ${hex && text?.length > HEX_MAX && html`<p class="dim">Showing the first ${format.bytes(HEX_MAX)}.</p>`}`;
}

export const VIEWS = ["Formatted", "Raw", "Hex"];

// Describe a value briefly: "JSON, 209 bytes, stored on one line".
export function describeValue(text, size) {
  const kind = isJson(text) ? "JSON, " : "";
  const lines = text.split("\n").length;
  const stored = kind
    ? lines === 1
      ? ", stored on one line"
      : ""
    : lines > 1
      ? `, ${format.number(lines)} lines`
      : "";
  return kind + format.bytes(size) + stored;
}
