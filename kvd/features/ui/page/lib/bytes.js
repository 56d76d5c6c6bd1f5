// Conversions between text and "binary strings", which have one character per byte.

import { decodePath, encodeName } from "./paths.js";

const TEXT_MAX = 1 << 20;
const CHANGE_MAX = 16 << 10;
const HEAD_BYTES = 256;
const PREVIEW_CHARACTERS = 80;

const isAscii = (text) => !/[^\0-\x7f]/.test(text);
export const binaryOf = (text) => (isAscii(text) ? text : unescape(encodeName(text)));
export const arrayOf = (binary) =>
  Uint8Array.from(binary, (character) => character.charCodeAt(0));
export const hexOf = (character) =>
  character.charCodeAt(0).toString(16).padStart(2, "0");

// Decode a key. Invalid UTF-8 becomes lone surrogates, which `binaryOf` restores.
export const textOf = (binary) =>
  isAscii(binary)
    ? binary
    : decodePath(binary.replace(/[%\x80-\xff]/g, (byte) => `%${hexOf(byte)}`));

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

// Decode a value, or return undefined if it is not printable text.
function printable(binary) {
  if (/[\0-\x08\x0b\x0c\x0e-\x1f\x7f]/.test(binary)) return undefined;
  try {
    return isAscii(binary) ? binary : utf8.decode(arrayOf(binary));
  } catch {
    return undefined;
  }
}

// A value for a listing: {size, text, value}. The copy lets the browser free a long value.
export function previewOf(binary) {
  const text = printable(binary);
  return {
    size: binary.length,
    text: text != null,
    value: text && [...text.slice(0, PREVIEW_CHARACTERS)].join(""),
  };
}

// A value in full if it is text of moderate size, or else its first bytes in hex as `head`.
export function describeBinary(binary) {
  const text = printable(binary);
  const shown =
    text != null && binary.length <= TEXT_MAX
      ? { value: text }
      : { head: Array.from(binary.slice(0, HEAD_BYTES), hexOf).join("") };
  return { binary, size: binary.length, text: text != null, ...shown };
}

// The values before and after a change. Long and binary ones have only their size.
export function changeOf(old, now) {
  const shown = (binary) =>
    binary != null && binary.length <= CHANGE_MAX ? printable(binary) : undefined;
  return {
    old: shown(old),
    old_size: old?.length,
    new: shown(now),
    new_size: now?.length,
  };
}
