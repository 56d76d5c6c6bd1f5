// The Keys screen: the tree, and the details of the open key or directory.
import {
  Copy,
  copy,
  Diff,
  encodeName,
  follow,
  format,
  go,
  html,
  Icon,
  link,
  parentOf,
  registerScreen,
  REPLAYED,
  stores,
  topOf,
  useEffect,
  useKeys,
  useLayoutEffect,
  useNow,
  useRef,
  useState,
  useWindow,
  Value,
} from "./shell.js";
import { arrayOf } from "./bytes.js";
import { drafts, Editor, Remove } from "./edit.js";
import {
  DEEP,
  isOutdated,
  KeyTree,
  lifetime,
  Tree,
  useLoading,
  useTree,
} from "./tree.js";
import { compareLines, describeValue, isJson, linesOf, VIEWS } from "./value.js";

const ROW_PX = 29;
const PAUSE_MS = 250;
const RETRY_MS = 3000;
const HISTORY_MAX = 50;

const textsOf = (value) =>
  linesOf(value).map((line) => line.map(([, text]) => text).join(""));

// The lines that a live update changed, which are highlighted briefly.
function freshLines(old, now) {
  if (old?.value == null || now.value == null || old.modified === now.modified)
    return null;
  const marked = new Set();
  let at = 0;
  for (const [kind] of compareLines(textsOf(old.value), textsOf(now.value))) {
    if (kind === "+") marked.add(at);
    if (kind !== "-") at += 1;
  }
  return marked;
}

// Load a key or directory, and reload a key when it changes: [{entry, problem, fresh, history}, reload].
// v2 keeps no history of a key, so that consists of the changes that its watch reports.
function useEntry(root, path) {
  const [state, setState] = useState({});
  const reload = useRef(null);
  useLayoutEffect(() => {
    const store = stores[root];
    let now = { root, path };
    let [quorum, loading, timer, unfollow, closed] = [
      false,
      Promise.resolve(),
      null,
      null,
      false,
    ];
    const update = (more) => closed || setState((now = { ...now, ...more }));
    const later = (ms) =>
      (timer ??= setTimeout(() => ((timer = null), reload.current()), ms));
    const onChanges = (changes) => {
      if (!store.history)
        update({
          history: {
            changes: [...changes, ...(now.history?.changes ?? [])].slice(
              0,
              HISTORY_MAX,
            ),
          },
        });
      if (changes.at(-1).index > now.index) later(PAUSE_MS);
    };
    const load = async () => {
      if (closed) return;
      try {
        const entry = {
          ...(await store.entry(path, { quorum })),
          root,
          at: Date.now(),
          quorum,
        };
        update({
          entry,
          index: entry.index,
          problem: null,
          fresh: freshLines(now.entry, entry),
        });
      } catch (problem) {
        const isTemporary = !problem.status || problem.status >= 500;
        if (isTemporary && !closed) later(RETRY_MS);
        // Keep the last data while the member or the quorum is unavailable.
        if (!isTemporary || !now.entry)
          update({ entry: null, problem, index: problem.data?.index });
        if (problem.code !== "not-found") return;
      }
      if (closed || now.entry?.dir || now.problem?.data.dir) return;
      const refresh = () => later(PAUSE_MS);
      const options = {
        after: store.history ? now.index : now.index - REPLAYED,
        previous: false,
      };
      unfollow ??= follow(root, path, options, {
        changes: onChanges,
        missed: refresh,
        broken: refresh,
      });
      loadHistory();
    };
    let histories = Promise.resolve();
    const loadHistory = () => {
      const extend = async () =>
        closed ||
        now.history?.index === now.index ||
        update({
          history: await store.history(path, now.index, now.history),
          unknown: false,
        });
      if (store.history)
        histories = histories.then(extend).catch(() => update({ unknown: true }));
    };
    // After one quorum read, reloads use quorum reads too.
    reload.current = (options) => {
      quorum ||= options?.quorum;
      return (loading = loading.then(load));
    };
    reload.current();
    return () => {
      closed = true;
      unfollow?.();
      clearTimeout(timer);
    };
  }, [root, path]);
  return [
    state.root === root && state.path === path ? state : {},
    (options) => reload.current(options),
  ];
}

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

function Change({ change, restore }) {
  const {
    index,
    action,
    version,
    old,
    new: now,
    old_size: before,
    new_size: after,
  } = change;
  const unseen = (value, size) => value == null && size != null;
  const ends = now == null && after == null;
  return html`<li>
    <span class="dim" title=${version && `Version ${version}`}>${format.number(index)}</span>
    <div>
      ${(ends || (old == null && before == null)) && html`<span class="dim">${action}</span>`}
      ${
        unseen(old, before) || unseen(now, after)
          ? html`<p>${[before, after]
              .filter((size) => size != null)
              .map(format.bytes)
              .join(" → ")}</p>`
          : html`<${Diff} old=${old} now=${now} max=${12} />`
      }
      ${restore && now != null && html`<button class="button plain" onClick=${() => restore(now)}>Restore</button>`}
    </div>
  </li>`;
}

// `restore` is called with an older value.
function Changes({ root, state: { history, unknown, entry }, restore }) {
  const changes = history?.changes ?? [];
  if (!entry && !changes.length) return null;
  const scope =
    root === "v3"
      ? "since the last compaction"
      : `among the store's last ${REPLAYED} writes and later ones`;
  const count =
    changes.length === HISTORY_MAX
      ? `The last ${HISTORY_MAX} changes`
      : `${format.count(changes.length, "change")} ${scope}`;
  return html`<div class="sheet-head">
      <h2>History</h2>
      <span class="dim">${unknown ? "Could not be loaded" : history || root === "v2" ? count : ""}</span>
    </div>
    <ol class="changes">
      ${changes.map((change) => html`<${Change} key=${change.index} change=${change} restore=${change.index !== entry?.modified && restore} />`)}
    </ol>`;
}

function download({ path, binary }) {
  const anchor = document.createElement("a");
  // With another type, a browser could render the value as a page with the member's origin.
  anchor.href = URL.createObjectURL(
    new Blob([arrayOf(binary)], { type: "application/octet-stream" }),
  );
  anchor.download = path.split("/").pop() || "value";
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(anchor.href), 10_000);
}

function Content({ entry, fresh }) {
  const [view, setView] = useState(VIEWS[0]);
  const { value, head, size, lossy } = entry;
  if (lossy) {
    return html`<div class="sheet-head"><h2>Value</h2><span class="dim">Binary. The v2 API replaces bytes that are not UTF-8.</span></div>
      <${Value} text=${lossy} view="Raw" />`;
  }
  const save = html`<button class="button" onClick=${() => download(entry)}>Download</button>`;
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

// Names are shown relative to `path`.
function Entries({ tree, directory, path }) {
  const now = useNow();
  const { children = [], next, root, match, problem } = directory;
  const count = children.length + (next ? 1 : 0);
  const [list, first, last] = useWindow(count, ROW_PX);
  const shown = children
    .slice(first, last)
    .map((entry, at) => ({ entry, at: first + at }));
  if (next && last === count) shown.push({ directory, next });
  const above = directory.path === path ? "" : directory.path.replace(/\/?$/, "/");
  useLoading(tree, shown, now);
  useEffect(() => {
    if (!directory.children) tree.load(directory);
  }, [directory]);
  if (problem && !directory.children)
    return html`<p class="problem">${problem.message}</p>`;
  if (!directory.children) return html`<${Waiting} />`;
  if (!count) {
    const hidden =
      root === "v2" &&
      " Hidden keys (names that start with _) are not listed. Enter the full path to open one.";
    return html`<p class="dim empty">${match ? `No names contain “${match}”.` : "This directory is empty."}${hidden}</p>`;
  }
  const space = {
    paddingTop: `${first * ROW_PX}px`,
    paddingBottom: `${(count - last) * ROW_PX}px`,
  };
  const row = ({ entry, at }) =>
    entry
      ? html`<div role="row" key=${entry.path} aria-rowindex=${at + 2}>
          <span role="cell"><a href=${link.keys(root, entry.path)} class=${entry.dir ? "dir" : ""}>${above + entry.name || "/"}</a></span>
          <span role="cell" class="peek">${entry.dir ? inside(entry) : entry.text === false ? "binary" : entry.value}</span>
          <span role="cell" class="num">${format.bytes(entry.size)}</span>
          <span role="cell" class="num">${lifetime(entry, now)}</span>
        </div>`
      : html`<div role="row" key="more"><span role="cell" class="dim">Loading…</span></div>`;
  return html`<div class="entries" role="table" aria-label="Entries" aria-rowcount=${next ? -1 : count + 1}>
    <div role="row" class="names" aria-rowindex="1">
      <span role="columnheader">Name</span><span role="columnheader">Value</span>
      <span role="columnheader" class="num">Size</span><span role="columnheader" class="num">TTL</span>
    </div>
    <div role="rowgroup" ref=${list} style=${space}>${shown.map(row)}</div>
  </div>`;
}

// Describe a directory's size. In v3, this counts all nested keys.
const inside = ({ root, count }) =>
  count == null
    ? ""
    : root === "v3"
      ? format.count(count, "key")
      : format.count(count, "entry", "entries");

// List the paths that the user may read. `to` turns a path into a link.
export function ReadablePaths({ user, root, to }) {
  const parts = stores[root]
    .readable()
    .map(({ path, label }) => html` <a class="mono" href=${to(path)}>${label}</a>`);
  return html`<p>${user || "The guest user"} ${parts.length ? ["can only read", parts] : "cannot read any keys here"}.</p>`;
}

export const Waiting = () =>
  html`<div class="waiting" aria-hidden="true"><i /><i /><i /></div>`;

const base = new URL("..", location.href).href;

// Quote a shell argument. Pasted control characters could start another command.
export function quoted(text) {
  const escaped = text
    .replace(/[\\']/g, "\\$&")
    .replace(/\p{C}/gu, (part) => encodeName(part).replaceAll("%", "\\x"));
  const word = /^[\w@%+=:,./-]+$/.test(text)
    ? text
    : `${escaped === text ? "" : "$"}'${escaped}'`;
  return text[0] === "-" ? `-- ${word}` : word;
}

export function Command({ text }) {
  const parts = text.split(/(?=[/ ])/).map((part) => [part, html`<wbr />`]);
  return html`<code class="copy">${parts}<${Copy} text=${text} class="button plain" /></code>`;
}

function commands(root, path, dir) {
  if (root === "v3")
    return [`kvctl get ${dir ? "--prefix --keys-only " : ""}${quoted(path)}`];
  const address = base + `v2/keys${link.keys(root, path).slice("#/keys".length)}`;
  return [
    `kvctl --api 2 ${dir ? "ls" : "get"} ${quoted(path)}`,
    `curl ${quoted(address)}`,
  ];
}

function About({ root, path, entry, me, status, reload }) {
  const now = useNow();
  const isDue = isOutdated(entry, now);
  useEffect(() => {
    if (isDue) reload();
  }, [isDue, entry]);
  const point = root === "v3" ? "revision" : "index";
  const facts = [
    [`Modified ${point}`, format.number(entry.modified)],
    [`Created ${point}`, format.number(entry.created)],
    entry.version != null && ["Version", format.number(entry.version)],
    ["TTL", lifetime(entry, now) || (!entry.lease && !entry.dir && "none")],
    entry.lease && ["Lease", html`<span class="mono">${entry.lease}</span>`],
    entry.dir ? ["Contents", inside(entry)] : ["Size", format.bytes(entry.size)],
  ].filter((fact) => fact && fact[1]);
  const lost = status?.members && !status.leader;
  return html`<aside class="aside scroll">
    <section>
      <h2>${entry.dir ? "Directory details" : "Key details"}</h2>
      <dl class="facts">${facts.map(([name, value]) => [html`<dt>${name}</dt>`, html`<dd>${value}</dd>`])}</dl>
    </section>
    <section>
      <h2>Read consistency</h2>
      <p class="dim">
        ${entry.quorum && !lost ? "Linearizable" : "Serializable (local)"} read from ${me.member}, ${
          lost
            ? `as of ${format.clock(status.health?.since ?? entry.at)}. The cluster has no quorum, so this may be stale.`
            : `at ${point} ${format.number(entry.index)} (${format.clock(entry.at)}). ${entry.quorum ? "Confirmed by a quorum" : "It may be stale"}.`
        }
      </p>
      ${!entry.quorum && !lost && html`<p class="tools"><button class="button" onClick=${() => reload({ quorum: true })}>Read with quorum</button></p>`}
    </section>
    <section>
      <h2>Command line</h2>
      ${commands(root, path, entry.dir).map((text) => html`<${Command} text=${text} />`)}
    </section>
  </aside>`;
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

function Node({ tree, directory, root, path, state, reload, me, allowed }) {
  const [mode, setMode] = useState(null);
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
  const restore =
    allowed &&
    ((text) => (
      drafts.set(root + path, { base: entry ?? null, text }), setMode("edit")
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
        ${entry?.value != null && html`<${Copy} text=${entry.value}>Copy value</${Copy}>`}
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
  <${Command} text=${root === "v3" ? `kvctl --endpoints ${base} put /hello world` : `curl -X PUT ${base}v2/keys/hello -d value=world`} />
</div>`;

function NameFilter({ tree, directory }) {
  const [text, setText] = useState(directory.match);
  useEffect(() => {
    setText("");
    return () => directory.match && tree.narrow(directory, "");
  }, [directory]);
  useEffect(() => {
    const timer = setTimeout(
      () => text !== directory.match && tree.narrow(directory, text),
      PAUSE_MS,
    );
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

function Keys({ route, me, status, allowed }) {
  const { root, path } = route;
  const whose = JSON.stringify([me.user, me.roots, me.read, me.serving]);
  if (forest?.whose !== whose) forest = { whose, tree: new KeyTree(me.roots) };
  const { tree } = forest;
  useTree(tree);
  const [state, reload] = useEntry(root, path);
  const isDirectory =
    state.entry?.dir ??
    (path === topOf(root) || tree.directories.get(root + path)?.children);
  const directory =
    path === topOf(root)
      ? tree.firstBranch(root)
      : tree.directory(root, isDirectory ? path : parentOf(root, path));
  useLayoutEffect(() => {
    tree.changed();
    tree.reveal(root, path);
  }, [tree, root, path]);
  // Reload the open directory periodically while the store changes.
  const newest = status?.[root === "v3" ? "revision" : "index"];
  useEffect(() => {
    if (
      directory.loading ||
      directory.match ||
      !(Date.now() > directory.staleAt) ||
      path.split("/").length > DEEP
    )
      return;
    if (newest <= directory.index || directory.problem?.code === "forbidden") return;
    directory.staleAt = Infinity;
    const isListed = state.entry?.dir || state.problem?.data?.dir;
    Promise.resolve(isListed && reload()).then(() => tree.load(directory));
    if (path === topOf(root) && directory.path !== path) {
      for (let at = directory.path; at !== path; )
        tree.load(tree.directory(root, (at = parentOf(root, at))));
    }
  }, [status]);
  return html`<main class="screen" id="keys" aria-label="Keys">
    <div class="tree">
      <${NameFilter} key=${root + directory.path} tree=${tree} directory=${directory} />
      <${Tree} tree=${tree} route=${route} />
    </div>
    <${Node} key=${root + path} tree=${tree} directory=${directory} root=${root} path=${path} state=${state} reload=${reload} me=${me} allowed=${allowed} />
    ${state.entry ? html`<${About} root=${root} path=${path} entry=${state.entry} me=${me} status=${status} reload=${reload} />` : html`<aside class="aside" />`}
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
