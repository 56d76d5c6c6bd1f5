import { format } from "../../lib/format.js";
import { CLIENT_URL, link, navigate, parentOf, topOf } from "../../lib/paths.js";
import { html, useState } from "../../lib/preact.js";
import { Command, CopyButton, copyText } from "../../widgets/controls.js";
import { useShortcuts } from "../../widgets/keyboard.js";
import { ReadablePaths, Waiting } from "../../widgets/status.js";
import { Changes, Content } from "./content.js";
import { drafts, Editor } from "./editor.js";
import { Entries, inside } from "./entries.js";
import { Remove } from "./remove.js";
import { DEEP } from "./tree-model.js";

function Path({ root, path }) {
  const parts = path.split("/");
  if (parts.length > DEEP) return html`<h1>${path}</h1>`;
  if (root === "v2") parts.shift();
  if (!parts.at(-1)) parts.pop();
  const above = parts.slice(0, -1).map((name, at) => {
    const to =
      root === "v3"
        ? parts.slice(0, at + 1).join("/") + "/"
        : "/" + parts.slice(0, at + 1).join("/");
    return [html`<a href=${link.keys(root, to)}>${name}</a>`, html`<span>/</span>`];
  });
  return html`<h1>
    <a href=${link.keys(root, topOf(root))}>${root === "v3" ? "v3" : "/"}</a>${root === "v3" && " "}${above}${parts.at(-1)}${root === "v3" && path.endsWith("/") && html`<span>/</span>`}
  </h1>`;
}

function Missing({ root, path, user, state, restore }) {
  const { code, message } = state.problem;
  if (code === "forbidden") {
    return html`<div class="empty"><h2>Permission denied</h2><${ReadablePaths} user=${user} root=${root} to=${(other) => link.keys(root, other)} /></div>`;
  }
  if (code !== "not-found") return html`<div class="empty"><h2>${message}</h2></div>`;
  const parent = parentOf(root, path);
  return html`<div class="empty">
      <h2>Not found</h2>
      <p>Parent directory: <a class="mono" href=${link.keys(root, parent)}>${parent || "v3"}</a></p>
    </div>
    <${Changes} root=${root} state=${state} restore=${restore} />`;
}

function describeLifetime({ root, modified, ttl, lease }) {
  const end =
    ttl == null && !lease
      ? "Does not expire."
      : `Expires with its ${lease ? "lease" : "TTL"} unless renewed.`;
  return `Modified at ${root === "v3" ? "revision" : "index"} ${format.number(modified)}. ${end}`;
}

export function Node({ tree, directory, root, path, state, reload, me, allowed }) {
  const [mode, setMode] = useState(null);
  const { entry, problem, fresh } = state;
  const isTop = path === topOf(root);
  const watched = link.events({ root: root === "v3" ? root : null, below: path });
  const refresh = (at) => tree.load(tree.directory(root, parentOf(root, at)));
  const done = (at) => {
    setMode(null);
    if (mode === "remove" && !at) navigate(link.keys(root, parentOf(root, path)));
    else if (mode === "create" && at) navigate(link.keys(root, at));
    else reload();
    refresh(at ?? path);
  };
  useShortcuts({
    u: () => !isTop && navigate(link.keys(root, parentOf(root, path))),
    w: () => navigate(watched),
    y: () => copyText(path),
    ...(allowed && entry && !entry.dir && { e: () => setMode("edit") }),
  });
  const restore =
    allowed &&
    ((text) => (
      drafts.set(root + path, { CLIENT_URL: entry ?? null, text }), setMode("edit")
    ));
  const change = allowed && !mode && (entry || problem?.code === "not-found");
  const tool = (name, text) =>
    html`<button class="button" onClick=${() => setMode(name)}>${text}</button>`;
  const shared = { root, path, allowed, reload, done };
  let content = html`<${Waiting} />`;
  if (mode === "edit")
    content = html`<${Editor} ...${shared} entry=${entry ?? null} />`;
  else if (mode === "create")
    content = html`<${Editor} ...${shared} path=${entry?.dir && !path.endsWith("/") ? path + "/" : path} entry=${null} />`;
  else if (problem)
    content = html`<${Missing} root=${root} path=${path} user=${me.user} state=${state} restore=${restore} />`;
  else if (mode === "remove" && entry)
    content = html`<${Remove} ...${shared} entry=${entry} />`;
  else if (entry?.dir && isTop && !entry.count)
    content = html`<${EmptyStore} root=${root} />`;
  else if (entry?.dir)
    content = html`<${Entries} tree=${tree} directory=${directory} path=${path} />`;
  else if (entry)
    content = [
      html`<${Content} entry=${entry} fresh=${fresh} />`,
      html`<${Changes} root=${root} state=${state} restore=${restore} />`,
    ];
  return html`<article class="node scroll">
    <header class="path">
      <${Path} root=${root} path=${path} />
      <div class="tools">
        ${change && (!entry || entry.dir) && tool("create", "New key")} ${change && entry && !entry.dir && tool("edit", "Edit")}
        ${change && entry && !isTop && tool("remove", "Delete")}
        <a class="button" href=${watched}>Watch</a>
        ${entry?.value != null && html`<${CopyButton} text=${entry.value}>Copy value</${CopyButton}>`}
      </div>
    </header>
    ${entry && html`<p class="note">${entry.dir ? inside(entry) + "." : describeLifetime(entry)}</p>`}
    ${isTop && me.hidden_keys_notice && html`<p class="note">${me.hidden_keys_notice}</p>`}
    ${
      isTop &&
      me.roots.length > 1 &&
      html`<nav class="choice roots" aria-label="API version">
      ${me.roots.map((name) => html`<a href=${link.keys(name, topOf(name))} aria-current=${name === root ? "true" : null}>${name}</a>`)}
      <span class="dim">v2 and v3 have separate key spaces.</span>
    </nav>`
    }
    ${content}
  </article>`;
}

const EmptyStore = ({ root }) => html`<div class="empty">
  <h2>No keys yet</h2>
  <p>Create one with this command:</p>
  <${Command} text=${root === "v3" ? `kvctl --endpoints ${CLIENT_URL} put /hello world` : `curl -X PUT ${CLIENT_URL}v2/keys/hello -d value=world`} />
</div>`;
