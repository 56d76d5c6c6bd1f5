import { CONFLICT, save } from "../../data/writes.js";
import { binaryOf } from "../../lib/bytes.js";
import { format } from "../../lib/format.js";
import { isJson } from "../../lib/lines.js";
import { topOf } from "../../lib/paths.js";
import { html, useState } from "../../lib/preact.js";
import { Diff } from "../../widgets/value.js";

export const NOT_ALLOWED =
  "Editing is disabled again. Enable it in the top bar to continue; your draft is kept.";
const BREAKS_JSON = "The current value is valid JSON, but the new one is not.";

function parses(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

const Button = ({ children, ...rest }) =>
  html`<button type="button" class="button" ...${rest}>${children}</button>`;

// A textarea normalizes CRLF to LF.
const isDos = (text) => text.includes("\r\n") && !/[^\r]\n|\r(?!\n)/.test(text);

function EditConflict({ base, now, text, goOn, take }) {
  const told = now
    ? `Another client modified this key at index ${format.number(now.modified)}. Your changes have not been saved.`
    : "This key was deleted while you were editing it. Your changes have not been saved.";
  const column = (title, value) =>
    html`<section><h3>${title}</h3><${Diff} before=${base?.value} after=${value} contextLines=${2} /></section>`;
  return html`<div class="meanwhile" role="alert">
    <p>${told}</p>
    <div class="both">${column("Their changes", now?.value)} ${column("Your changes", text)}</div>
    <p class="tools"><${Button} onClick=${goOn}>Keep mine</${Button}>${now && html`<${Button} onClick=${take}>Use theirs</${Button}>`}</p>
  </div>`;
}

// Unsaved edits by key URL, so that they survive navigation.
export const drafts = new Map();

// `entry` is the key's live state, or null to create a key below `path`.
export function Editor({ root, path, entry, allowed, reload, done: leave }) {
  const address = root + path;
  const [base, setBase] = useState(drafts.get(address)?.base ?? entry);
  const [text, setText] = useState(drafts.get(address)?.text ?? entry?.value ?? "");
  const type = ({ target }) => (
    setText(target.value), drafts.set(address, { base, text: target.value })
  );
  const done = (at) => (drafts.delete(address), leave(at));
  const [file, setFile] = useState(null);
  const [name, setName] = useState(path);
  const [ttl, setTtl] = useState("");
  const [review, setReview] = useState(false);
  const [problem, setProblem] = useState("");
  const asFile = base && base.value == null;
  const creates = !path || base === null;

  if (entry?.modified !== base?.modified) {
    const goOn = () => setBase(entry);
    const take = () => (setBase(entry), setText(entry.value ?? ""));
    return html`<${EditConflict} base=${base} now=${entry} text=${asFile ? null : text} goOn=${goOn} take=${take} />`;
  }
  const left =
    base?.ttl == null
      ? null
      : Math.max(1, Math.ceil(base.ttl - (Date.now() - base.at) / 1000));
  const ends = left !== null || Boolean(base?.lease);
  const stored = isDos(base?.value ?? "") ? text.replace(/\r?\n/g, "\r\n") : text;
  const write = async () => {
    const binary = file
      ? Array.from(new Uint8Array(await file.arrayBuffer()), (byte) =>
          String.fromCharCode(byte),
        ).join("")
      : binaryOf(stored);
    const kept = ttl === "" && ends;
    setProblem("");
    try {
      await save({
        root,
        path: name,
        binary,
        prevIndex: base?.modified,
        ttl: kept ? left : Number(ttl),
        keepLease: kept,
      });
      done(name);
    } catch (error) {
      setReview(false);
      setProblem(
        error.code === CONFLICT && !base ? "This key already exists." : error.message,
      );
      if (error.code === CONFLICT) reload();
    }
  };
  const look = (event) => {
    event.preventDefault();
    const parts = name.split("/");
    const bad =
      name === topOf(root) ||
      name.endsWith("/") ||
      (root === "v2" && (parts[0] || parts.some((part) => /^\.{1,2}$/.test(part))));
    setProblem(bad ? "This is not a valid key path." : "");
    setReview(!bad);
  };
  const lives = html`<label class="lives">
    TTL
    <input class="input" inputmode="numeric" pattern="[0-9]*" value=${ttl} placeholder=${ends ? "unchanged" : "none"} onInput=${(event) => setTtl(event.target.value)} />
    seconds${ends && " (0 removes the TTL)"}
  </label>`;
  if (review) {
    return html`<div class="edit">
      ${creates && html`<p>Creates <b class="mono">${name}</b>.</p>`}
      ${
        file
          ? html`<p>${base ? format.bytes(base.size) : "Nothing"} → ${format.bytes(file.size)} of ${file.name}</p>`
          : html`<${Diff} before=${base?.value} after=${stored} contextLines=${3} />`
      }
      ${!file && isJson(base?.value ?? "") && !parses(stored) && html`<p class="problem" role="alert">${BREAKS_JSON}</p>`}
      ${ttl !== "" && html`<p>TTL: ${Number(ttl) ? format.duration(Number(ttl)) : "none"}.</p>`}
      ${!allowed && html`<p class="problem">${NOT_ALLOWED}</p>`}
      <p class="tools">${allowed && html`<${Button} onClick=${write}>Save</${Button}>`}<${Button} onClick=${() => setReview(false)}>Back</${Button}></p>
    </div>`;
  }
  return html`<form class="edit" onSubmit=${look}>
    ${creates && html`<label>Path<input class="input mono" value=${name} spellcheck=${false} onInput=${(event) => setName(event.target.value)} /></label>`}
    ${
      asFile
        ? html`<label>New value, from a file <input type="file" required onChange=${(event) => setFile(event.target.files[0])} /></label>`
        : html`<textarea class="input mono" aria-label="Value" spellcheck=${false} value=${text} onInput=${type} />`
    }
    ${lives}
    <p class="problem" role="alert">${problem}</p>
    <p class="tools"><button class="button">Review</button><${Button} onClick=${() => done()}>Cancel</${Button}></p>
  </form>`;
}
