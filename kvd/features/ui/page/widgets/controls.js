import { encodeName } from "../lib/paths.js";
import { html, useEffect, useState } from "../lib/preact.js";

export const Icon = ({ name, class: more = "" }) =>
  html`<svg class=${`icon ${more}`} aria-hidden="true"><use href=${`#i-${name}`} /></svg>`;

// Copy text by selecting a field, because the Clipboard API requires HTTPS.
export async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    const field = document.createElement("textarea");
    field.value = text;
    (document.querySelector("dialog[open]") ?? document.body).append(field);
    field.select();
    document.execCommand("copy");
    field.remove();
  }
}

export function Copy({ text, children = "Copy", class: look = "button" }) {
  const [done, setDone] = useState(false);
  useEffect(() => {
    const timer = done && setTimeout(() => setDone(false), 1500);
    return () => clearTimeout(timer);
  }, [done]);
  return html`<button class=${look} onClick=${() => copy(text).then(() => setDone(true))}>
    ${done ? "Copied" : children}
  </button>`;
}

export const base = new URL("..", location.href).href;

// Quote a shell argument. Pasted control characters could start another command.
export function quoted(text) {
  const escaped = text
    .replace(/[\\']/g, "\\$&")
    .replace(/\p{C}/gu, (part) => encodeName(part).replaceAll("%", "\\x"));
  const word = /^[\w@%+=:,./-]+$/.test(text)
    ? text
    : `${escaped === text ? "" : "$"}'${escaped}'`;
  return text[0] === "-" ? `-- ${word}` : word;
}

export function Command({ text }) {
  const parts = text.split(/(?=[/ ])/).map((part) => [part, html`<wbr />`]);
  return html`<code class="copy">${parts}<${Copy} text=${text} class="button plain" /></code>`;
}
