// The form in which a draft is typed.

import { readBinaryFile } from "../../lib/bytes.js";
import { format } from "../../lib/format.js";
import { applyEdit } from "../../lib/line-ends.js";
import { formatJson, parsesAsJson } from "../../lib/lines.js";
import { html, useLayoutEffect, useMemo, useRef } from "../../lib/preact.js";
import { Button } from "../../widgets/controls.js";
import { Name } from "../../widgets/name.js";
import { NameInput } from "../../widgets/name-input.js";
import { addsDoubledSlash, needsFile } from "./draft.js";

function PathField({ draft, update, entry }) {
  const onChange = (path) => update({ path, isUnconfirmed: false });
  const slashChoice = html`
    <label class="lives">
      <input
        type="checkbox"
        checked=${Boolean(draft.keepsSlashes)}
        onChange=${(event) => update({ keepsSlashes: event.target.checked })}
      />
      Keep the doubled slash
    </label>`;
  return html`
    <label>
      Path
      <${NameInput} class="input mono" name=${draft.path} onChange=${onChange} />
    </label>
    ${addsDoubledSlash(draft, entry) && slashChoice}`;
}

/** Return the fields of a draft after an `edit` as for `applyEdit`. */
const edited = ({ value, original }, edit) => ({
  value: applyEdit(value, edit, original),
  file: undefined,
});

function TextField({ draft, update }) {
  const onInput = ({ target }) =>
    update(edited(draft, { text: target.value, caret: target.selectionEnd }));
  return html`
    <textarea
      class="input mono"
      aria-label="Value"
      value=${draft.value.text}
      spellcheck=${false}
      onInput=${onInput}
    />`;
}

function FormatButton({ draft, update }) {
  const { text } = draft.value;
  const isValid = useMemo(() => parsesAsJson(text), [text]);
  return html`
    <${Button}
      disabled=${!isValid}
      title=${isValid ? "Changes only white space." : "The text is not valid JSON."}
      onClick=${() => update(edited(draft, { text: formatJson(text) }))}
    >
      Format JSON
    <//>`;
}

/** The size and the origin of a value that comes from a file. */
export const FileSummary = ({ name, binary }) => html`
  <p>New value: ${format.bytes(binary.length)} from <${Name} text=${name} />.</p>`;

function FileField({ draft, update }) {
  const onChange = async (event) => {
    const [file] = event.target.files;
    update({ file: undefined });
    if (file) update({ file: { name: file.name, binary: await readBinaryFile(file) } });
  };
  return html`
    ${draft.file && html`<${FileSummary} ...${draft.file} />`}
    <label>
      ${draft.file ? "Another" : "New"} value, from a file
      <input type="file" required=${!draft.file} onChange=${onChange} />
    </label>`;
}

function TtlField({ draft, update }) {
  const expires = Boolean(draft.base?.lease || draft.base?.countdown);
  return html`
    <label class="lives">
      TTL
      <input
        class="input"
        inputmode="numeric"
        pattern="[0-9]*"
        value=${draft.ttl}
        placeholder=${expires ? "unchanged" : "none"}
        onInput=${(event) => update({ ttl: event.target.value })}
      />
      seconds${expires && " (0 removes the TTL)"}
    </label>`;
}

/**
 * The fields of a draft. A `notice` replaces only the buttons, because it can appear
 * while the user types, and keys that are pressed outside a field are shortcuts.
 */
export function DraftForm(props) {
  const { draft, update, problem, notice, onReview, onCancel } = props;
  const form = useRef(null);
  useLayoutEffect(() => {
    const isTyping = document.activeElement.matches("input, textarea");
    if (!isTyping) form.current.elements[0].focus();
  }, [Boolean(notice)]);
  const submit = (event) => {
    event.preventDefault();
    if (!notice) onReview();
  };
  const hasText = !draft.isDirectory && !needsFile(draft);
  const valueField = html`
    <${hasText ? TextField : FileField} draft=${draft} update=${update} />`;
  const actions = html`
    <p class="problem" role="alert">${problem}</p>
    <p class="tools">
      <button class="button" disabled=${needsFile(draft) && !draft.file}>Review</button>
      ${hasText && html`<${FormatButton} draft=${draft} update=${update} />`}
      <${Button} onClick=${onCancel}>Cancel<//>
    </p>`;
  return html`
    <form class="edit" ref=${form} onSubmit=${submit}>
      ${!draft.base && html`<${PathField} ...${props} />`}
      ${!draft.isDirectory && valueField}
      <${TtlField} draft=${draft} update=${update} />
      ${notice ?? actions}
    </form>`;
}
