import { html, useEffect, useRef, useState } from "../lib/preact.js";
import { screens } from "../lib/screens.js";
import { keyboard } from "../widgets/keyboard.js";

const GENERAL = [
  ["/", "go to a key"],
  ["?", "help"],
];

export function Help({ close }) {
  const dialog = useRef(null);
  const [on, setOn] = useState(keyboard.on);
  useEffect(() => dialog.current.showModal(), []);
  const turn = () => {
    keyboard.on = !on;
    setOn(!on);
  };
  const rows = [
    ...GENERAL,
    ...screens.map(({ hotkey, title }) => [`g ${hotkey}`, title]),
  ];
  const part = (title, keys) => html`<section>
    <h2>${title}</h2>
    <dl>
      ${keys.map(([key, does]) => [html`<dt>${key.split(" ").map((name) => html`<kbd>${name}</kbd> `)}</dt>`, html`<dd>${does}</dd>`])}
    </dl>
  </section>`;
  return html`<dialog ref=${dialog} class="help" aria-label="Keyboard shortcuts" onClose=${close}>
    ${part("Global", rows)} ${screens.filter(({ keys }) => keys?.length).map(({ title, keys }) => part(title, keys))}
    <footer>
      <label><input type="checkbox" checked=${on} onChange=${turn} /> Enable keyboard shortcuts</label>
      <button class="button" onClick=${() => dialog.current.close()}>Close</button>
    </footer>
  </dialog>`;
}
