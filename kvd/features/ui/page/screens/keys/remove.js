import { CONFLICT, remove } from "../../data/writes.js";
import { format } from "../../lib/format.js";
import { html, useState } from "../../lib/preact.js";
import { Button } from "../../widgets/controls.js";
import { NOT_ALLOWED } from "./editor.js";

export function Remove({ root, path, entry, allowed, reload, done }) {
  const [typed, setTyped] = useState("");
  const [problem, setProblem] = useState("");
  const { dir, count } = entry;
  const name = path.replace(/\/$/, "").split("/").pop() || path;
  const sure = allowed && (!dir || typed === name);
  const go = async (event) => {
    event.preventDefault();
    // Enter submits the form even while it has no button.
    if (!sure) return;
    try {
      await remove({ root, path, ...entry });
      done();
    } catch (error) {
      setProblem(
        error.code === CONFLICT
          ? "Another client modified this. Review the change before deleting."
          : error.message,
      );
      reload();
    }
  };
  return html`<form class="edit" onSubmit=${go}>
    <p>Deletes <b class="mono">${path}</b>${dir ? ` and its contents: ${root === "v3" ? format.count(count, "key") : format.count(count, "entry", "entries") + ", including subdirectories"}.` : "."}</p>
    ${dir && html`<label>Type the directory name to confirm<input class="input mono" value=${typed} onInput=${(event) => setTyped(event.target.value)} /></label>`}
    <p class="problem" role="alert">${allowed ? problem : NOT_ALLOWED}</p>
    <p class="tools">${sure && html`<button class="button danger">Delete</button>`}<${Button} onClick=${() => done(path)}>Cancel</${Button}></p>
  </form>`;
}
