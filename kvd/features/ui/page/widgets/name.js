// The one way in which the name of a key or a client is shown.

import { codePointMark, markName, nameText } from "../lib/names.js";
import { html } from "../lib/preact.js";

// The style sheet draws the mark of a space, so a copy of the name has the space.
const renderMark = (character) =>
  character === " "
    ? html`<i class="unseen space">${character}</i>`
    : html`<i class="unseen">${codePointMark(character)}</i>`;

/** A name or a path, with marks for the characters that would not be noticed. */
export const Name = ({ text }) =>
  html`<bdi dir="ltr">${markName(text, renderMark)}</bdi>`;

/** A Name on one line. If it does not fit, it loses its end, unless it `cutsStart`. */
export const ClippedName = ({ text, cutsStart }) => html`
  <span class=${cutsStart ? "clipped start" : "clipped"} title=${nameText(text)}>
    <${Name} text=${text} />
  </span>`;
