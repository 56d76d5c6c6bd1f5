// Spells the names of keys so that no two of them look alike.

import { encodeName } from "./paths.js";

/** Matches the characters that have no glyph of their own, except for the space. */
export const INVISIBLE = /(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}]/gu;

// A single space between two visible characters of a segment needs no mark.
const UNCLEAR_SPACE = /(?<![^ /]) | (?![^ /])/u;
const UNCLEAR = new RegExp(`(${UNCLEAR_SPACE.source}|${INVISIBLE.source})`, "u");
// A letter with a separate accent looks like the one that has it built in.
const UNCLEAR_OR_ACCENT = new RegExp(`(${UNCLEAR.source.slice(1, -1)}|\\p{M})`, "u");
const INVALID_BYTE = /^[\udc80-\udcff]$/;

/** Return the mark for an invisible character, or for a byte that is not UTF-8. */
export function codePointMark(character) {
  if (INVALID_BYTE.test(character)) return `«0x${encodeName(character).slice(1)}»`;
  const code = character.codePointAt(0).toString(16).toUpperCase();
  return `«U+${code.padStart(4, "0")}»`;
}

/** Split a name into its plain parts and the results of `mark(unclearCharacter)`. */
export const markName = (name, mark) =>
  name
    .split(name === name.normalize() ? UNCLEAR : UNCLEAR_OR_ACCENT)
    .map((part, position) => (position % 2 ? mark(part) : part));

/** Spell a name for a place that takes only text, such as a tooltip. */
export const nameText = (name) =>
  markName(name, (part) => (part === " " ? "␣" : codePointMark(part))).join("");

/** Spell a name with characters that can be typed. */
export const typeableName = (name) =>
  markName(name, (part) => (part === " " ? part : encodeName(part))).join("");
