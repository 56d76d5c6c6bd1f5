// Splits values into lines for display, and compares them.
//
// A line is an array of [className, text] tokens.

import { hexOf } from "./bytes.js";
import { codePointMark, INVISIBLE } from "./names.js";

const PLAIN = "";
const PUNCTUATION = "p";
const NAME = "k";
const LITERAL = "v";

const JSON_TOKEN = /"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g;
// A surrogate pair is one escape. Short escapes match too, so that \\u0041 stays
// intact.
const JSON_ESCAPE = /\\ud[89ab]\w\w\\ud[c-f]\w\w|\\u\w{4}|\\[^/]/gi;
// These would be invisible, or would change how the surrounding text reads.
const KEPT_ESCAPED = /["\\\p{C}\p{Z}\p{Default_Ignorable_Code_Point}]/u;
const TRAILING_SPACES = /(?<! ) +(?=\r?$)/;
const MARKS = { "\r": "«CR»", "\t": "→\t" };
const INDENT_LEVELS_MAX = 40;
const HEX_LINE_BYTES = 16;
const DIFF_CELLS_MAX = 2_000_000;

/** Return whether text is valid JSON of any type. */
export function parsesAsJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** Return whether text is a JSON object or array, which can be formatted. */
export const isJson = (text) => /^\s*[{[]/.test(text) && parsesAsJson(text);

const opens = (word) => word === "{" || word === "[";
const closes = (word) => word === "}" || word === "]";

const unescapePrintable = (word) =>
  word.replace(JSON_ESCAPE, (sequence) => {
    const character = JSON.parse(`"${sequence}"`);
    return KEPT_ESCAPED.test(character) ? sequence : character;
  });

function jsonToken(word, nextWord) {
  if (word === ":") return [PUNCTUATION, ": "];
  if (word === "," || opens(word) || closes(word)) return [PUNCTUATION, word];
  return [nextWord === ":" ? NAME : LITERAL, word];
}

// JSON.parse would round long numbers and drop duplicate names, so this uses tokens.
function jsonLines(words) {
  const lines = [[]];
  let level = 0;
  for (const [position, word] of words.entries()) {
    const nextWord = words[position + 1];
    lines.at(-1).push(jsonToken(word, nextWord));
    if (opens(word) && closes(nextWord)) continue;
    if (opens(word)) level += 1;
    if (closes(nextWord)) level -= 1;
    if (word === "," || opens(word) || closes(nextWord)) {
      lines.push([[PLAIN, "  ".repeat(Math.min(level, INDENT_LEVELS_MAX))]]);
    }
  }
  return lines;
}

/** Return the lines of text as it is stored. */
export const plainLines = (text) => text.split("\n").map((line) => [[PLAIN, line]]);

/** Return the lines of text, pretty-printed if it is JSON. */
export const linesOf = (text) =>
  isJson(text)
    ? jsonLines(text.match(JSON_TOKEN).map(unescapePrintable))
    : plainLines(text);

const joinTokens = (line) => line.map(([, text]) => text).join("");

/** Indent valid JSON. Only the white space between its tokens changes. */
export function formatJson(text) {
  const lines = jsonLines(text.match(JSON_TOKEN)).map(joinTokens);
  return lines.join("\n") + (text.endsWith("\n") ? "\n" : "");
}

/** Return the lines of a hex dump of a binary string. */
export function hexLines(binary) {
  const lines = [];
  for (let offset = 0; offset < binary.length; offset += HEX_LINE_BYTES) {
    const bytes = binary.slice(offset, offset + HEX_LINE_BYTES);
    const hex = Array.from(bytes, hexOf).join(" ");
    lines.push([
      [PUNCTUATION, `${offset.toString(16).padStart(6, "0")}  `],
      [PLAIN, hex.padEnd(3 * HEX_LINE_BYTES + 1)],
      [NAME, bytes.replace(/[^ -~]/g, "·")],
    ]);
  }
  return lines;
}

const removed = (line) => ["-", line];
const added = (line) => ["+", line];
const unchanged = (line) => [" ", line];

/** Return a function that measures the longest common subsequence of two suffixes. */
function commonLengths(before, after) {
  const width = after.length + 1;
  const table = new Uint32Array((before.length + 1) * width);
  const lengthFrom = (i, j) => table[i * width + j];
  for (let i = before.length - 1; i >= 0; i -= 1) {
    for (let j = after.length - 1; j >= 0; j -= 1) {
      table[i * width + j] =
        before[i] === after[j]
          ? lengthFrom(i + 1, j + 1) + 1
          : Math.max(lengthFrom(i + 1, j), lengthFrom(i, j + 1));
    }
  }
  return lengthFrom;
}

function alignLines(before, after) {
  if (before.length * after.length > DIFF_CELLS_MAX) {
    return [...before.map(removed), ...after.map(added)];
  }
  const lengthFrom = commonLengths(before, after);
  const diff = [];
  let i = 0;
  let j = 0;
  while (i < before.length && j < after.length) {
    if (before[i] === after[j]) {
      diff.push(unchanged(before[i]));
      i += 1;
      j += 1;
    } else if (lengthFrom(i + 1, j) >= lengthFrom(i, j + 1)) {
      diff.push(removed(before[i]));
      i += 1;
    } else {
      diff.push(added(after[j]));
      j += 1;
    }
  }
  return [...diff, ...before.slice(i).map(removed), ...after.slice(j).map(added)];
}

/** Compare two arrays of lines. The result is like that of `diffValues`. */
export function compareLines(before, after) {
  const shorter = Math.min(before.length, after.length);
  let head = 0;
  while (head < shorter && before[head] === after[head]) head += 1;
  let tail = 0;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) {
    tail += 1;
  }
  const middle = (lines) => lines.slice(head, lines.length - tail);
  return [
    ...before.slice(0, head).map(unchanged),
    ...alignLines(middle(before), middle(after)),
    ...after.slice(after.length - tail).map(unchanged),
  ];
}

function formattedStrings(value) {
  if (value == null) return [];
  return linesOf(value).map(joinTokens);
}

const diffStoredLines = (before, after) =>
  compareLines(before?.split("\n") ?? [], after?.split("\n") ?? []);

/**
 * Compare the formatted lines of two values, either of which may be missing.
 *
 * @returns {["-" | "+" | " ", string][]} Each line, with its sign as in a patch.
 */
export function diffValues(before, after) {
  if (before == null || after == null) {
    // A final newline ends the last line. It is a difference only between two values.
    const lines = (value) => formattedStrings(value?.replace(/\n$/, ""));
    return compareLines(lines(before), lines(after));
  }
  const diff = compareLines(formattedStrings(before), formattedStrings(after));
  if (before === after || diff.some(([sign]) => sign !== " ")) return diff;
  // Formatting has hidden the change, which is in white space or escapes.
  return diffStoredLines(before, after);
}

/** Return whether text is JSON on one line, with only `gap` after commas and colons. */
function isCompactJson(text, gap) {
  if (!isJson(text ?? "")) return false;
  const spell = (word) =>
    word === "," || word === ":" ? word + gap : unescapePrintable(word);
  return text.match(JSON_TOKEN).map(spell).join("") === text;
}

/** Like `diffValues`, but format the values only if that cannot hide a difference. */
export function diffExactly(before, after) {
  const hasSameLayout = ["", " "].some(
    (gap) => isCompactJson(before, gap) && isCompactJson(after, gap),
  );
  return hasSameLayout ? diffValues(before, after) : diffStoredLines(before, after);
}

const markOf = (character) => MARKS[character] ?? codePointMark(character);

/** Replace a line's invisible characters and trailing spaces with visible marks. */
export const markInvisible = (line) =>
  line
    .replace(TRAILING_SPACES, (spaces) => "·".repeat(spaces.length))
    .replace(INVISIBLE, markOf);
