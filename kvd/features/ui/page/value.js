// Renders values and diffs as lines of text.
import { h, html, useState, useMemo, useWindow } from "./parts.js";
import { format } from "./format.js";

const TOKEN = /"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g;

// Pretty-print JSON as lines, or return null if it is invalid. The last result is cached.
let newest = {};
function jsonLines(text) {
  if (newest.text !== text) newest = { text, lines: readJson(text) };
  return newest.lines;
}

// Works on tokens, because JSON.parse would round long numbers and drop duplicate names.
function readJson(text) {
  if (!/^\s*[{[]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  const words = text.match(TOKEN);
  const lines = [];
  let line = [];
  let level = 0;
  const turn = () => {
    lines.push(line);
    line = [["", "  ".repeat(Math.min(level, 40))]];
  };
  words.forEach((word, at) => {
    if (word === "{" || word === "[") {
      line.push(["p", word]);
      level += 1;
      if (!"}]".includes(words[at + 1])) turn();
    } else if (word === "}" || word === "]") {
      level -= 1;
      if (!"{[".includes(words[at - 1])) turn();
      line.push(["p", word]);
    } else if (word === ",") {
      line.push(["p", word]);
      turn();
    } else if (word === ":") line.push(["p", ": "]);
    else line.push([words[at + 1] === ":" ? "k" : "v", word]);
  });
  lines.push(line);
  return lines;
}

const joined = (line) => line.map(([, text]) => text).join("");
const plainLines = (text) => text.split("\n").map((line) => [["", line]]);

export const isJson = (text) => jsonLines(text) !== null;

export const linesOf = (text) => jsonLines(text) ?? plainLines(text);
const textLines = (text) => linesOf(text).map(joined);

const STEPS_MAX = 2_000_000;

// A minimal diff of two lists of lines: [kind, line] with kind "-", "+" or " ".
export function compareLines(old, now) {
  let head = 0;
  while (head < old.length && head < now.length && old[head] === now[head]) head += 1;
  let tail = 0;
  const limit = Math.min(old.length, now.length) - head;
  while (tail < limit && old[old.length - 1 - tail] === now[now.length - 1 - tail])
    tail += 1;
  const a = old.slice(head, old.length - tail);
  const b = now.slice(head, now.length - tail);
  const same = (lines) => lines.map((line) => [" ", line]);
  const middle = [];
  if (a.length * b.length > STEPS_MAX) {
    middle.push(...a.map((line) => ["-", line]), ...b.map((line) => ["+", line]));
  } else {
    // Longest common subsequence, from the end.
    const width = b.length + 1;
    const length = new Uint32Array((a.length + 1) * width);
    for (let i = a.length - 1; i >= 0; i -= 1)
      for (let j = b.length - 1; j >= 0; j -= 1)
        length[i * width + j] =
          a[i] === b[j]
            ? length[(i + 1) * width + j + 1] + 1
            : Math.max(length[(i + 1) * width + j], length[i * width + j + 1]);
    let i = 0;
    let j = 0;
    while (i < a.length || j < b.length) {
      if (i < a.length && j < b.length && a[i] === b[j]) {
        middle.push([" ", a[i]]);
        i += 1;
        j += 1;
      } else if (
        j === b.length ||
        (i < a.length && length[(i + 1) * width + j] >= length[i * width + j + 1])
      ) {
        middle.push(["-", a[i]]);
        i += 1;
      } else {
        middle.push(["+", b[j]]);
        j += 1;
      }
    }
  }
  return [
    ...same(old.slice(0, head)),
    ...middle,
    ...same(now.slice(now.length - tail)),
  ];
}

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
