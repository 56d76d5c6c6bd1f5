// The field that chooses a prefix or a single key, on the History and Events screens.

import { html, useLayoutEffect, useState, useTimer } from "../lib/preact.js";
import { Icon } from "./controls.js";
import { NameInput } from "./name-input.js";

const TYPING_MS = 400;

/**
 * Return the `[text, onType]` of a field for a filter's `value`.
 *
 * After a pause in typing, `onChange` gets what `parse` makes of the text. The field
 * keeps its text, because a space that `parse` drops may be followed by more.
 */
export function useTypedValue(value, parse, onChange) {
  const [text, setText] = useState(value);
  useLayoutEffect(() => {
    if (parse(text) !== value) setText(value);
  }, [value]);
  const typingTimer = useTimer(() => onChange(parse(text)), TYPING_MS);
  const onType = (typed) => {
    setText(typed);
    typingTimer.restart();
  };
  return [text, onType];
}

/** Return the prefix for typed text. Without its trailing space, it hides no match. */
function typedPrefix(root, text) {
  const prefix = text.trimEnd() || text;
  return root === "v2" && !prefix.startsWith("/") ? `/${prefix}` : prefix;
}

/** A checkbox that looks like a chip. */
export const Toggle = ({ isChecked, onChange, children }) => html`
  <label class="toggle">
    <input type="checkbox" checked=${isChecked} onChange=${onChange} />
    ${children}
  </label>`;

/** The controls for a filter's `below` and `isExact`. `onChange` gets either field. */
export function PathFilter({ root, below, isExact, onChange }) {
  const parse = (text) => (isExact ? text : typedPrefix(root, text));
  const [text, onType] = useTypedValue(below, parse, (typed) =>
    onChange({ below: typed }),
  );
  const exactToggle = html`
    <${Toggle} isChecked=${isExact} onChange=${() => onChange({ isExact: !isExact })}>
      Exact key
    <//>`;
  return html`
    <label class="field">
      <${Icon} name="sieve" />
      <${NameInput}
        name=${text}
        placeholder="Key or prefix"
        aria-label="Key or prefix"
        onChange=${onType}
      />
    </label>
    ${root === "v3" && below && exactToggle}`;
}
