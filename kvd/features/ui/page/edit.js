// The key editor, which writes through the v2 and v3 APIs. Every write is conditional, so a
// concurrent change is shown to the user instead of being overwritten.
import { ApiError } from "./api.js";
import { binaryOf, hexOf } from "./bytes.js";
import { format, topOf } from "./format.js";
import { html, useState } from "./parts.js";
import { send } from "./v2.js";
import { call, prefixRange, rangeFields } from "./v3.js";
import { Diff, isJson } from "./value.js";

const CONFLICT = "conflict";

// Explain the errors that mean something else for a write.
function writeFailed(error) {
  if (!error.status)
    throw new ApiError(
      0,
      error.code,
      "No response. The change may or may not have been applied.",
    );
  throw error.code === "not-found" && error.data.errorCode === 100
    ? new ApiError(error.status, CONFLICT, error.message)
    : error;
}

const FORM = { "Content-Type": "application/x-www-form-urlencoded" };
const v2 = (method, path, params, body) =>
  send(path, params, { method, headers: FORM, body }).catch(writeFailed);
const v3 = (method, message) => call(method, message).catch(writeFailed);

async function transact(compare, success) {
  const { succeeded } = await v3("kv/txn", { compare: [compare], success: [success] });
  if (!succeeded)
    throw new ApiError(412, CONFLICT, "Another client modified this key.");
}

const formEncode = (binary) =>
  "value=" + binary.replace(/[^\w.~-]/g, (byte) => `%${hexOf(byte)}`);

// Overwrite the value that has index `prevIndex`, or create the key if that is missing. `ttl` is in
// seconds, 0 for none. `keepLease` keeps a v3 key's lease.
async function save({ root, path, binary, prevIndex, ttl, keepLease }) {
  if (root === "v2") {
    const condition = prevIndex ? { prevIndex } : { prevExist: "false" };
    return v2("PUT", path, { ...condition, ttl: ttl || null }, formEncode(binary));
  }
  const key = btoa(binaryOf(path));
  const lease =
    ttl && !keepLease
      ? { lease: (await v3("lease/grant", { TTL: String(ttl) })).ID }
      : {};
  const put = {
    key,
    value: btoa(binary),
    ...(keepLease ? { ignore_lease: true } : lease),
  };
  return transact(
    { key, target: "MOD", result: "EQUAL", mod_revision: String(prevIndex ?? 0) },
    { request_put: put },
  );
}

// Delete a directory, or a key if it still has index `modified`. A v3 directory must be unchanged
// since revision `index`; v2 has no such condition.
async function remove({ root, path, dir, count, modified, index }) {
  if (root === "v2")
    return v2(
      "DELETE",
      path,
      dir ? { recursive: count > 0, dir: true } : { prevIndex: modified },
    );
  const key = btoa(binaryOf(path));
  const range = dir ? rangeFields(prefixRange(binaryOf(path))) : { key };
  const seen = dir
    ? { result: "LESS", mod_revision: String(index + 1) }
    : { result: "EQUAL", mod_revision: String(modified) };
  return transact(
    { ...range, target: "MOD", ...seen },
    { request_delete_range: range },
  );
}

const NOT_ALLOWED =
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
    html`<section><h3>${title}</h3><${Diff} old=${base?.value} now=${value} around=${2} /></section>`;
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
          : html`<${Diff} old=${base?.value} now=${stored} around=${3} />`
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
