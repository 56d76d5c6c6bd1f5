// Icons, buttons, and shell commands that the user can copy.

import { INVISIBLE } from "../lib/names.js";
import { CLIENT_URL, encodeName } from "../lib/paths.js";
import { html, useState, useTimer } from "../lib/preact.js";

const COPIED_MS = 1500;
const WRAPPED_CHARACTERS_MAX = 5000;

/** A decorative icon from the sprite in index.html. */
export const Icon = ({ name, class: className = "" }) => html`
  <svg class="icon ${className}" aria-hidden="true"><use href="#i-${name}" /></svg>`;

/** A button that does not submit its form. */
export const Button = ({ children, ...attributes }) => html`
  <button type="button" class="button" ...${attributes}>${children}</button>`;

/** One of several alternative links, of which one is current. */
export const ChoiceLink = ({ href, isCurrent, children }) => html`
  <a href=${href} aria-current=${isCurrent ? "true" : null}>${children}</a>`;

/** Copy text to the clipboard. */
export async function copyText(text) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // The Clipboard API requires HTTPS.
    const field = document.createElement("textarea");
    field.value = text;
    (document.querySelector("dialog[open]") ?? document.body).append(field);
    field.select();
    // A textarea would turn each CR into LF.
    field.addEventListener("copy", (event) => {
      event.clipboardData.setData("text/plain", text);
      event.preventDefault();
    });
    document.execCommand("copy");
    field.remove();
  }
}

/** A button that copies `text`, and briefly confirms that. */
export function CopyButton({ text, children = "Copy", ...attributes }) {
  const [isCopied, setCopied] = useState(false);
  const resetTimer = useTimer(() => setCopied(false), COPIED_MS);
  const copy = async () => {
    await copyText(text);
    setCopied(true);
    resetTimer.restart();
  };
  return html`
    <${Button} onClick=${copy} ...${attributes}>${isCopied ? "Copied" : children}<//>`;
}

/** Quote one word of a shell command, such as the value of an option. */
export function quoteWord(text) {
  if (/^[\w@%+=:,./-]+$/.test(text)) return text;
  // Pasted control characters could start another command, and others are invisible.
  const escaped = text
    .replace(/[\\']/g, "\\$&")
    .replace(INVISIBLE, (character) => encodeName(character).replaceAll("%", "\\x"));
  return escaped === text ? `'${text}'` : `$'${escaped}'`;
}

/** Quote the last argument of a shell command, so that it is not taken as an option. */
export const shellQuote = (text) =>
  (text.startsWith("-") ? "-- " : "") + quoteWord(text);

/** The start of a kvctl command for this cluster. It overrides `KVCTL_API`. */
export const kvctl = (root) =>
  `kvctl --endpoints ${quoteWord(CLIENT_URL)} --api ${root === "v2" ? 2 : 3}`;

/** Return whether a command can name a path. A shell would cut it at its first NUL. */
export const isQuotable = (path) => !path.includes("\0");

/** Allow line breaks before slashes and spaces, unless that needs too many elements. */
function withBreaks(text) {
  if (text.length > WRAPPED_CHARACTERS_MAX) return text;
  return text.split(/(?<![:/])(?=[/ ])/).map((part) => html`${part}<wbr />`);
}

/** A shell command with a Copy button. */
export const Command = ({ text }) => html`
  <code class="copy">
    ${withBreaks(text)}
    <${CopyButton} text=${text} class="button plain" />
  </code>`;
