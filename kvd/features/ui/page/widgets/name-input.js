// A text field for the name of a key.
//
// An input drops line breaks, and cannot hold bytes that are not UTF-8. It gets marks
// in their place, so an edit keeps them. Text that looks like a mark has its « marked.

import { codePointMark } from "../lib/names.js";
import { decodePath } from "../lib/paths.js";
import { html } from "../lib/preact.js";

const MARK_END = /(?:U\+00(0A|0D|AB)|0x([89A-F][0-9A-F]))»/u;
const MARK = new RegExp(`«${MARK_END.source}`, "gu");
const MARKED = new RegExp(`[\\n\\r\\udc80-\\udcff]|«(?=${MARK_END.source})`, "gu");

const addMarks = (name) => name.replace(MARKED, codePointMark);

const removeMarks = (text) =>
  text.replace(MARK, (_, code, byte) =>
    byte ? decodePath(`%${byte}`) : String.fromCharCode(parseInt(code, 16)),
  );

/** An input that shows any `name`, and passes the edited one to `onChange`. */
export const NameInput = ({ name, onChange, ...attributes }) => html`
  <input
    value=${addMarks(name)}
    autocomplete="off"
    spellcheck=${false}
    onInput=${(event) => onChange(removeMarks(event.target.value))}
    ...${attributes}
  />`;
