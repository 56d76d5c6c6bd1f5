// The dialog that lists the keyboard shortcuts.

import { html, useEffect, useRef } from "../lib/preact.js";
import { Button } from "../widgets/controls.js";
import { KeyCaps, shortcuts } from "../widgets/keyboard.js";

function ShortcutList({ title, keys }) {
  const renderShortcut = ([names, description]) => html`
    <dt><${KeyCaps} keys=${names} /></dt>
    <dd>${description}</dd>`;
  return html`
    <section>
      <h2>${title}</h2>
      <dl>${keys.map(renderShortcut)}</dl>
    </section>`;
}

/** A modal dialog with the shortcuts of all `screens`, and a switch to disable them. */
export function Help({ screens, onClose }) {
  const dialog = useRef(null);
  useEffect(() => dialog.current.showModal(), []);
  const toggle = (event) => {
    shortcuts.areEnabled = event.target.checked;
  };
  const globalKeys = [
    ["/", "go to a key"],
    ["?", "help"],
    ...screens.map(({ hotkey, title }) => [`g ${hotkey}`, title]),
  ];
  return html`
    <dialog
      ref=${dialog}
      class="help"
      aria-label="Keyboard shortcuts"
      onClose=${onClose}
    >
      <${ShortcutList} title="Global" keys=${globalKeys} />
      ${screens.map((screen) => screen.keys && html`<${ShortcutList} ...${screen} />`)}
      <footer>
        <label>
          <input type="checkbox" checked=${shortcuts.areEnabled} onChange=${toggle} />
          ${" Enable keyboard shortcuts"}
        </label>
        <${Button} onClick=${() => dialog.current.close()}>Close<//>
      </footer>
    </dialog>`;
}
