// Conversions between text and "binary strings", which have one character per byte.

import { decodePath, encodeName } from "./paths.js";

const TEXT_BYTES_MAX = 1 << 20;
const SNAPSHOT_BYTES_MAX = 16 << 10;
const PREVIEW_CHARACTERS = 80;
const CONTROL_BYTE = /[^\t\n\r -~\x80-\xff]/;

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

const isAscii = (text) => !/[\x80-\uffff]/.test(text);

/** Encode text as a binary string of UTF-8. */
export const binaryOf = (text) => (isAscii(text) ? text : unescape(encodeName(text)));

/** Convert a binary string to a Uint8Array. */
export const arrayOf = (binary) =>
  Uint8Array.from(binary, (byte) => byte.charCodeAt(0));

/** Return the two hexadecimal digits of one byte of a binary string. */
export const hexOf = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

/** Read a File as a binary string. */
export async function readBinaryFile(file) {
  const bytes = new Uint8Array(await file.arrayBuffer());
  return Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");
}

/** Decode a key. Invalid UTF-8 becomes lone surrogates, which `binaryOf` restores. */
export function textOf(binary) {
  if (isAscii(binary)) return binary;
  return decodePath(binary.replace(/[%\x80-\xff]/g, (byte) => `%${hexOf(byte)}`));
}

/** Decode a value, or return undefined if it is not printable text. */
function printableText(binary) {
  if (CONTROL_BYTE.test(binary)) return undefined;
  try {
    return isAscii(binary) ? binary : utf8.decode(arrayOf(binary));
  } catch {
    return undefined;
  }
}

/** Return the UTF-8 text in a binary string, with a dot per run of other bytes. */
export function readableText(binary) {
  const text = new TextDecoder().decode(arrayOf(binary));
  return text.replace(/(?:(?![\t\n])[\p{C}\ufffd])+/gu, "·");
}

/** Return `{size, preview}` for a listing. A binary value has no preview. */
export function previewOf(binary) {
  const text = printableText(binary);
  // A slice would keep the whole value in memory, so the characters are copied.
  const preview = text && [...text.slice(0, PREVIEW_CHARACTERS)].join("");
  return { size: binary.length, preview };
}

/** Return `{binary, size, isText, text}`. A huge or binary value has no `text`. */
export function decodeValue(binary) {
  const text = printableText(binary);
  return {
    binary,
    size: binary.length,
    isText: text !== undefined,
    text: binary.length <= TEXT_BYTES_MAX ? text : undefined,
  };
}

/**
 * Return a value for a list of changes: its `size`, and its `text` unless it is long or
 * binary. `withBytes` keeps all of `decodeValue`, which only a short list affords.
 */
export function snapshotOf(binary, { withBytes = false } = {}) {
  if (withBytes) return decodeValue(binary);
  const size = binary.length;
  const text = size <= SNAPSHOT_BYTES_MAX ? printableText(binary) : undefined;
  return { size, text };
}

/** Return whether all bytes of a snapshot or an Entry are known. */
export const isCopyable = (value) => value?.binary !== undefined;

/** Return whether a snapshot exists, but has no text. */
export const isOmitted = (snapshot) => Boolean(snapshot) && snapshot.text === undefined;
