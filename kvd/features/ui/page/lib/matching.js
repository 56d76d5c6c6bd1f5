// Compares names with the text that a user has typed or pasted, and with each other.

const ACCENTS = /[\u0300-\u036f]/g;

const fold = (text) => text.toLowerCase().normalize("NFD").replace(ACCENTS, "");

/**
 * Return a function that says whether a name contains `text`. It ignores case, accents
 * and the white space around the text.
 */
export function nameMatcher(text) {
  if (text === "") return () => true;
  const wanted = fold(text.trim() || text);
  // An accent by itself would otherwise match every name.
  if (wanted === "") return (name) => name.normalize("NFD").includes(text);
  return (name) => fold(name).includes(wanted);
}

/** Return the paths that typed text may stand for, the exact one first. */
export function spellingsOf(text) {
  const trimmed = text.trim() || text;
  return [...new Set([text, trimmed, trimmed.normalize(), trimmed.normalize("NFD")])];
}

function commonLength(first, second, characterAt) {
  const lengthMax = Math.min(first.length, second.length);
  let length = 0;
  while (
    length < lengthMax &&
    characterAt(first, length) === characterAt(second, length)
  ) {
    length += 1;
  }
  return length;
}

const fromStart = (text, offset) => text[offset];
const fromEnd = (text, offset) => text.at(-1 - offset);

/** Return whether a name shares more of its start than of its end with `others`. */
export function sharesStart(name, others) {
  const longest = (characterAt) =>
    Math.max(0, ...others.map((other) => commonLength(name, other, characterAt)));
  return longest(fromStart) > longest(fromEnd);
}
