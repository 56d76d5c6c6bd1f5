// The Keys screen: the tree, and the details of the open key or directory.
import {
  api, Copy, copy, Diff, download, encodeName, format, go, html, Icon, link, parentOf, registerScreen, stream, topOf,
  useCallback, useEffect, useKeys, useLayoutEffect, useNow, useRef, useState, useWindow, Value,
} from "./shell.js";
import { drafts, Editor, Remove } from "./edit.js";
import { DEEP, KeyTree, lifetime, Tree, useLoading, useTree } from "./tree.js";
import { compareLines, describeValue, isJson, linesOf, VIEWS } from "./value.js";

const ROW_PX = 29;
const PAUSE_MS = 250;
const DIRECTORY_MS = 3000;

const textsOf = (value) => linesOf(value).map((line) => line.map(([, text]) => text).join(""));

// The lines that a live update changed, which are highlighted briefly.
function freshLines(old, now) {
  if (old?.value == null || now.value == null || old.modified === now.modified) return null;
  const marked = new Set();
  let at = 0;
  for (const [kind] of compareLines(textsOf(old.value), textsOf(now.value))) {
    if (kind === "+") marked.add(at);
    if (kind !== "-") at += 1;
  }
  return marked;
}

// Load a key or directory, and reload it when it changes: [{entry, problem, fresh}, reload].
function useEntry(root, path) {
  const [state, setState] = useState({});
  const place = useRef(null);
  const load = useCallback(
    async (more) => {
      // After one quorum read, reloads use quorum reads too.
      const here = (place.current = { ...place.current, ...more });
      try {
        const entry = { ...(await api("key", { root, path, ...here })), root, at: Date.now() };
        if (place.current !== here) return;
        setState((old) => ({ root, path, entry, fresh: old.path === path && old.entry ? freshLines(old.entry, entry) : null }));
      } catch (problem) {
        if (place.current !== here) return;
        // Keep the last data while the member or the quorum is unavailable.
        setState((old) => ((!problem.status || problem.status >= 500) && old.entry && old.path === path ? old : { root, path, problem }));
      }
    },
    [root, path],
  );
  useLayoutEffect(() => {
    load();
    let timer = null;
    const soon = () => {
      timer ??= setTimeout(() => {
        timer = null;
        load();
      }, PAUSE_MS);
    };
    const stop = stream({ root, key: path }, { key: soon, broken: (error) => error.status && soon(), open: soon });
    return () => {
      stop();
      clearTimeout(timer);
      place.current = null;
    };
  }, [load]);
  return [state.root === root && state.path === path ? state : {}, load];
}

function Path({ root, path }) {
  const parts = path.split("/");
  if (parts.length > DEEP) return html`<h1>${path}</h1>`;
  if (root === "v2") parts.shift();
  if (!parts.at(-1)) parts.pop();
  const above = parts.slice(0, -1).map((name, at) => {
    const to = root === "v3" ? parts.slice(0, at + 1).join("/") + "/" : "/" + parts.slice(0, at + 1).join("/");
    return [html`<a href=${link.keys(root, to)}>${name}</a>`, html`<span>/</span>`];
  });
  return html`<h1>
    <a href=${link.keys(root, topOf(root))}>${root === "v3" ? "v3" : "/"}</a>${root === "v3" && " "}${above}${parts.at(-1)}${root === "v3" && path.endsWith("/") && html`<span>/</span>`}
  </h1>`;
}

function Change({ change, restore }) {
  const { time, index, action, version, by, old, new: now, old_size: before, new_size: after } = change;
  const unseen = (value, size) => value == null && size != null;
  const ends = now == null && after == null;
  return html`<li>
    <span title=${format.moment(time)}>${format.clock(time)}</span><span class="dim" title=${version && `Version ${version}`}>${format.number(index)}</span>
    <div>
      ${(ends || (old == null && before == null)) && html`<span class="dim">${action}</span>`}
      ${by && html`<span class="dim"> by ${by}</span>`}
      ${unseen(old, before) || unseen(now, after)
        ? html`<p>${[before, after].filter((size) => size != null).map(format.bytes).join(" → ")}</p>`
        : html`<${Diff} old=${old} now=${now} max=${12} />`}
      ${restore && now != null && html`<button class="button plain" onClick=${() => restore(now)}>Restore</button>`}
    </div>
  </li>`;
}

// `restore` is called with an older value. `modified` is the current value's index.
function Changes({ changes, since, modified, restore }) {
  const told = since ? ` since ${format.moment(since)}` : "";
  return html`<div class="sheet-head">
      <h2>History</h2>
      <span class="dim">${changes.length ? format.count(changes.length, "change") + told : `No changes${told}`}</span>
    </div>
    <ol class="changes">
      ${changes.map((change) => html`<${Change} key=${change.index} change=${change} restore=${change.index !== modified && restore} />`)}
    </ol>`;
}

function Content({ root, entry, fresh }) {
  const [view, setView] = useState(VIEWS[0]);
  const { value, head, size, path } = entry;
  const save = html`<button class="button" onClick=${() => download({ root, path })}>Download</button>`;
  if (value == null) {
    return html`<div class="sheet-head">
        <h2>Value</h2>
        <span class="dim">${entry.text ? "" : "Binary, "}${format.bytes(size)}${head?.length < 2 * size && " (preview)"}</span>
        <div class="choice">${save}</div>
      </div>
      <${Value} head=${head ?? ""} />`;
  }
  const views = isJson(value) ? VIEWS : VIEWS.slice(1);
  const shown = views.includes(view) ? view : views[0];
  return html`<div class="sheet-head">
      <h2>Value</h2>
      <span class="dim">${describeValue(value, size)}</span>
      <div class="choice" role="group" aria-label="Display format">
        ${views.map((name) => html`<button aria-pressed=${name === shown} onClick=${() => setView(name)}>${name}</button>`)}
      </div>
    </div>
    <${Value} text=${value} view=${shown} fresh=${fresh} />`;
}

function Entries({ tree, directory }) {
  useTree(tree);
  const now = useNow();
  const { children = [], more, total, root, match, problem } = directory;
  const rows = children.map((entry, at) => ({ entry, at }));
  if (more) rows.push({ directory, shown: children.length });
  const [list, first, last] = useWindow(rows.length, ROW_PX);
  const shown = rows.slice(first, last);
  useLoading(tree, shown, now);
  useEffect(() => {
    if (!directory.children) tree.load(directory);
  }, [directory]);
  if (problem && !directory.children) return html`<p class="problem">${problem.message}</p>`;
  if (!directory.children) return html`<${Waiting} />`;
  if (!total) {
    const hidden = root === "v2" && " Hidden keys (names that start with _) are not listed. Enter the full path to open one.";
    return html`<p class="dim empty">${match ? `No names contain “${match}”.` : "This directory is empty."}${hidden}</p>`;
  }
  const space = { paddingTop: `${first * ROW_PX}px`, paddingBottom: `${(rows.length - last) * ROW_PX}px` };
  const row = ({ entry, at }) =>
    entry
      ? html`<div role="row" key=${entry.path} aria-rowindex=${at + 2}>
          <span role="cell"><a href=${link.keys(root, entry.path)} class=${entry.dir ? "dir" : ""}>${entry.name || "/"}</a></span>
          <span role="cell" class="peek">${entry.dir ? inside(entry) : entry.text === false ? "binary" : entry.value}</span>
          <span role="cell" class="num">${format.bytes(entry.size)}</span>
          <span role="cell" class="num">${lifetime(entry, now)}</span>
        </div>`
      : html`<div role="row" key="more"><span role="cell" class="dim">${format.number(children.length)} of ${format.number(total)}</span></div>`;
  return html`<div class="entries" role="table" aria-label="Entries" aria-rowcount=${total + 1}>
    <div role="row" class="names" aria-rowindex="1">
      <span role="columnheader">Name</span><span role="columnheader">Value</span>
      <span role="columnheader" class="num">Size</span><span role="columnheader" class="num">TTL</span>
    </div>
    <div role="rowgroup" ref=${list} style=${space}>${shown.map(row)}</div>
  </div>`;
}

// Describe a directory's size. In v3, this counts all nested keys.
const inside = ({ root, count }) =>
  count == null ? "" : root === "v3" ? format.count(count, "key") : format.count(count, "entry", "entries");

// List the paths that the user may read. `to` turns a path into a link.
export function ReadablePaths({ user, read = [], to }) {
  const parts = read.map((pattern) => html` <a class="mono" href=${to(pattern.replace(/\/?\*.*$/, "") || "/")}>${pattern}</a>`);
  return html`<p>${user || "The guest user"} ${parts.length ? ["can only read", parts] : "cannot read any keys here"}.</p>`;
}

export const Waiting = () => html`<div class="waiting" aria-hidden="true"><i /><i /><i /></div>`;

const base = new URL("..", location.href).href;

// Quote a shell argument. Pasted control characters could start another command.
export function quoted(text) {
  const escaped = text.replace(/[\\']/g, "\\$&").replace(/\p{C}/gu, (part) => encodeName(part).replaceAll("%", "\\x"));
  const word = /^[\w@%+=:,./-]+$/.test(text) ? text : `${escaped === text ? "" : "$"}'${escaped}'`;
  return text[0] === "-" ? `-- ${word}` : word;
}

export function Command({ text }) {
  const parts = text.split(/(?=[/ ])/).map((part) => [part, html`<wbr />`]);
  return html`<code class="copy">${parts}<${Copy} text=${text} class="button plain" /></code>`;
}

function commands(root, path, dir) {
  if (root === "v3") return [`etcdctl get ${dir ? "--prefix --keys-only " : ""}${quoted(path)}`];
  const address = base + `v2/keys${link.keys(root, path).slice("#/keys".length)}`;
  return [`kvctl --api 2 ${dir ? "ls" : "get"} ${quoted(path)}`, `curl ${quoted(address)}`];
}

function About({ root, path, entry, me, figures, reload }) {
  const now = useNow();
  const point = root === "v3" ? "revision" : "index";
  const facts = [
    [`Modified ${point}`, format.number(entry.modified)],
    [`Created ${point}`, format.number(entry.created)],
    entry.version != null && ["Version", format.number(entry.version)],
    ["TTL", lifetime(entry, now) || (!entry.lease && !entry.dir && "none")],
    entry.lease && ["Lease", html`<span class="mono">${entry.lease}</span>`],
    !entry.dir && ["Size", format.bytes(entry.size)],
  ].filter((fact) => fact && fact[1]);
  const lost = figures?.members && !figures.leader;
  return html`<aside class="aside scroll">
    <section>
      <h2>${entry.dir ? "Directory details" : "Key details"}</h2>
      <dl class="facts">${facts.map(([name, value]) => [html`<dt>${name}</dt>`, html`<dd>${value}</dd>`])}</dl>
    </section>
    <section>
      <h2>Read consistency</h2>
      <p class="dim">
        ${entry.asked_majority && !lost ? "Linearizable" : "Serializable (local)"} read from ${me.member}, ${lost
          ? `as of ${format.clock(figures.verdict?.since ?? entry.at)}. The cluster has no quorum, so this may be stale.`
          : `at ${point} ${format.number(entry.index)} (${format.clock(entry.at)}). ${entry.asked_majority ? "Confirmed by a quorum" : "It may be stale"}.`}
      </p>
      ${!entry.asked_majority && !lost && html`<p class="tools"><button class="button" onClick=${() => reload({ quorum: true })}>Read with quorum</button></p>`}
    </section>
    <section>
      <h2>Command line</h2>
      ${commands(root, path, entry.dir).map((text) => html`<${Command} text=${text} />`)}
    </section>
  </aside>`;
}

function Missing({ root, path, problem, restore }) {
  const { code, message, data } = problem;
  if (code === "forbidden") {
    return html`<div class="empty"><h2>Permission denied</h2><${ReadablePaths} ...${data} to=${(path) => link.keys("v2", path)} /></div>`;
  }
  if (code !== "not-found") return html`<div class="empty"><h2>${message}</h2></div>`;
  const nearest = data.nearest ?? parentOf(root, path);
  return html`<div class="empty">
      <h2>Not found</h2>
      <p>Nearest existing directory: <a class="mono" href=${link.keys(root, nearest)}>${nearest || "v3"}</a></p>
    </div>
    ${data.changes?.length > 0 && html`<${Changes} changes=${data.changes} restore=${restore} />`}`;
}

function describeLifetime({ changed = {}, modified, ttl, lease }) {
  const { time, before, action } = changed;
  const when = time ? format.ago(time) : before ? `before ${format.moment(before)}` : `at index ${format.number(modified)}`;
  const end = ttl == null && !lease ? "Does not expire." : `Expires with its ${lease ? "lease" : "TTL"} unless renewed.`;
  return `Modified ${when}${action ? ` (${action})` : ""}. ${end}`;
}

function Node({ tree, root, path, state, reload, me, allowed }) {
  const [mode, setMode] = useState(null);
  useNow(10_000);
  const { entry, problem, fresh } = state;
  const isTop = path === topOf(root);
  const watched = link.events({ root: root === "v3" ? root : null, below: path });
  const refresh = (at) => tree.load(tree.directory(root, parentOf(root, at)));
  const done = (at) => {
    setMode(null);
    if (mode === "remove" && !at) go(link.keys(root, parentOf(root, path)));
    else if (mode === "create" && at) go(link.keys(root, at));
    else reload();
    refresh(at ?? path);
  };
  useKeys({
    u: () => !isTop && go(link.keys(root, parentOf(root, path))),
    w: () => go(watched),
    y: () => copy(path),
    ...(allowed && entry && !entry.dir && { e: () => setMode("edit") }),
  });
  const restore = allowed && ((text) => (drafts.set(root + path, { base: entry ?? null, text }), setMode("edit")));
  const change = allowed && !mode && (entry || problem?.code === "not-found");
  const tool = (name, text) => html`<button class="button" onClick=${() => setMode(name)}>${text}</button>`;
  const shared = { root, path, allowed, reload, done };
  let content = html`<${Waiting} />`;
  if (mode === "edit") content = html`<${Editor} ...${shared} entry=${entry ?? null} />`;
  else if (mode === "create") content = html`<${Editor} ...${shared} path=${entry?.dir && !path.endsWith("/") ? path + "/" : path} entry=${null} />`;
  else if (problem) content = html`<${Missing} root=${root} path=${path} problem=${problem} restore=${restore} />`;
  else if (mode === "remove" && entry) content = html`<${Remove} ...${shared} entry=${entry} />`;
  else if (entry?.dir && isTop && !entry.count) content = html`<${EmptyStore} root=${root} />`;
  else if (entry?.dir) content = html`<${Entries} tree=${tree} directory=${tree.directory(root, path)} />`;
  else if (entry) content = [html`<${Content} root=${root} entry=${entry} fresh=${fresh} />`, entry.changes && html`<${Changes} changes=${entry.changes} since=${entry.changes_since} modified=${entry.modified} restore=${restore} />`];
  return html`<article class="node scroll">
    <header class="path">
      <${Path} root=${root} path=${path} />
      <div class="tools">
        ${change && (!entry || entry.dir) && tool("create", "New key")} ${change && entry && !entry.dir && tool("edit", "Edit")}
        ${change && entry && !isTop && tool("remove", "Delete")}
        <a class="button" href=${watched}>Watch</a>
        ${entry?.value != null && html`<${Copy} text=${entry.value}>Copy value</${Copy}>`}
      </div>
    </header>
    ${entry && html`<p class="note">${entry.dir ? inside(entry) + "." : describeLifetime(entry)}</p>`}
    ${isTop && me.hidden && html`<p class="note">${me.hidden}</p>`}
    ${isTop && me.roots.length > 1 && html`<nav class="choice roots" aria-label="API version">
      ${me.roots.map((name) => html`<a href=${link.keys(name, topOf(name))} aria-current=${name === root ? "true" : null}>${name}</a>`)}
      <span class="dim">v2 and v3 have separate key spaces.</span>
    </nav>`}
    ${content}
  </article>`;
}

const EmptyStore = ({ root }) => html`<div class="empty">
  <h2>No keys yet</h2>
  <p>Create one with this command:</p>
  <${Command} text=${root === "v3" ? `kvctl --endpoints ${base} put /hello world` : `curl -X PUT ${base}v2/keys/hello -d value=world`} />
</div>`;

function NameFilter({ tree, directory }) {
  const [text, setText] = useState(directory.match);
  useEffect(() => {
    setText("");
    return () => directory.match && tree.narrow(directory, "");
  }, [directory]);
  useEffect(() => {
    const timer = setTimeout(() => text !== directory.match && tree.narrow(directory, text), PAUSE_MS);
    return () => clearTimeout(timer);
  }, [text]);
  const { root, path } = directory;
  const label = path === topOf(root) ? "Filter by name" : `Filter ${path} by name`;
  return html`<label class="head">
    <span class="field">
      <${Icon} name="sieve" />
      <input value=${text} placeholder=${label} aria-label=${label} onInput=${(event) => setText(event.target.value)} />
    </span>
  </label>`;
}

let forest = null;

function Keys({ route, me, figures, allowed }) {
  const { root, path } = route;
  const whose = JSON.stringify([me.user, me.roots]);
  if (forest?.whose !== whose) forest = { whose, tree: new KeyTree(me.roots) };
  const { tree } = forest;
  const [state, reload] = useEntry(root, path);
  const isDirectory = state.entry?.dir ?? (path === topOf(root) || tree.directories.get(root + path)?.children);
  const directory = tree.directory(root, isDirectory ? path : parentOf(root, path));
  useLayoutEffect(() => {
    for (const top of tree.tops) if (!top.children) tree.load(top);
    tree.reveal(root, path);
  }, [tree, root, path]);
  // Reload the open directory periodically while the store changes.
  const newest = figures?.[root === "v3" ? "revision" : "index"];
  useEffect(() => {
    if (newest <= directory.index || directory.problem?.status || Date.now() - directory.at < DIRECTORY_MS) return;
    tree.load(directory);
    if (state.entry?.dir) reload();
  }, [figures]);
  return html`<main class="screen" id="keys" aria-label="Keys">
    <div class="tree">
      <${NameFilter} key=${root + directory.path} tree=${tree} directory=${directory} />
      <${Tree} tree=${tree} route=${route} />
    </div>
    <${Node} key=${root + path} tree=${tree} root=${root} path=${path} state=${state} reload=${reload} me=${me} allowed=${allowed} />
    ${state.entry ? html`<${About} root=${root} path=${path} entry=${state.entry} me=${me} figures=${figures} reload=${reload} />` : html`<aside class="aside" />`}
  </main>`;
}

registerScreen({
  name: "keys",
  title: "Keys",
  hotkey: "k",
  component: Keys,
  keys: [
    ["j k", "move in the tree"],
    ["← →", "collapse or expand"],
    ["Enter", "open"],
    ["u", "go to the parent"],
    ["w", "watch"],
    ["y", "copy the path"],
    ["e", "edit (if enabled)"],
  ],
});
