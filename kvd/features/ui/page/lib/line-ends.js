// Keeps the line ends of a value while it is edited.
//
// A textarea turns CRLF and CR into LF, and cannot turn them back. The editor therefore
// gives it text with LF only, and keeps the stored end of each line beside that text.

import { compareLines } from "./lines.js";

/**
 * @typedef {object} EditableText
 * @property {string} text With LF for every line end.
 * @property {string[]} ends What each LF stands for: "\n", "\r\n" or "\r".
 */

const LINE_END = /\r\n?|\n/g;

/** Return the EditableText of stored text. */
export const toEditable = (stored) => ({
  text: stored.replace(LINE_END, "\n"),
  ends: stored.match(LINE_END) ?? [],
});

/** Undo `toEditable`. */
export const toStored = ({ text, ends }) =>
  text
    .split("\n")
    .map((line, position) => line + (ends[position] ?? ""))
    .join("");

const countEnds = (text) => text.split("\n").length - 1;

/**
 * Count the line ends that precede an edit, and those that follow it.
 *
 * An edit ends at the caret. Only that shows which of two empty lines was deleted.
 */
function countUntouchedEnds(before, after, caret) {
  const tailMax = Math.min(before.length, after.length - caret);
  let tail = 0;
  while (tail < tailMax && before.at(-1 - tail) === after.at(-1 - tail)) tail += 1;
  const headMax = Math.min(before.length, after.length) - tail;
  let head = 0;
  while (head < headMax && before[head] === after[head]) head += 1;
  return {
    above: countEnds(after.slice(0, head)),
    below: countEnds(after.slice(after.length - tail)),
  };
}

/** Group a diff into `{removed, added}` runs of lines. An unchanged line is in both. */
function runsOf(diff) {
  const runs = [];
  let previousSign = " ";
  for (const [sign, line] of diff) {
    if (sign === " " || previousSign === " ") runs.push({ removed: [], added: [] });
    if (sign !== "+") runs.at(-1).removed.push(line);
    if (sign !== "-") runs.at(-1).added.push(line);
    previousSign = sign;
  }
  return runs;
}

/** Map each line that is not empty to its end. */
function endsByLine({ text, ends }) {
  const pairs = text.split("\n").map((line, position) => [line, ends[position]]);
  return new Map(pairs.filter(([line]) => line));
}

/**
 * Return the EditableText that results from one edit of `before`.
 *
 * A line that is changed keeps its end. So does a line of the `original` that is moved,
 * or deleted and brought back. A new line ends in CRLF if its neighbor does.
 *
 * @param {string} edit.text The textarea's text after the edit.
 * @param {number} [edit.caret] The offset at which the inserted text ends.
 */
export function applyEdit(before, { text, caret = text.length }, original) {
  if (text === original.text) return original;
  const { above, below } = countUntouchedEnds(before.text, text, caret);
  const touchedLines = (whole) => whole.split("\n").slice(above, -1 - below);
  const runs = runsOf(compareLines(touchedLines(before.text), touchedLines(text)));
  let originalEnds;
  let position = above;
  const ends = runs.flatMap(({ removed, added }) => {
    const replaced = before.ends.slice(position, position + removed.length);
    const neighbor =
      before.ends[position] ?? before.ends.at(-1) ?? original.ends.at(-1);
    const newEnd = neighbor === "\r\n" ? neighbor : "\n";
    position += removed.length;
    if (removed.length === added.length) return replaced;
    originalEnds ??= endsByLine(original);
    return added.map((line, at) => originalEnds.get(line) ?? replaced[at] ?? newEnd);
  });
  return {
    text,
    ends: [...before.ends.slice(0, above), ...ends, ...before.ends.slice(position)],
  };
}
