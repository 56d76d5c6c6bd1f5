// The Keys screen: the tree, and the details of the open key or directory.

import { parentOf, topOf } from "../../lib/paths.js";
import { html, useEffect, useLayoutEffect, useState } from "../../lib/preact.js";
import { registerScreen } from "../../lib/screens.js";
import { Icon } from "../../widgets/controls.js";
import { About } from "./about.js";
import { PAUSE_MS, useEntry } from "./entry.js";
import { Node } from "./panel.js";
import { Tree } from "./tree.js";
import { DEEP, KeyTree, useTree } from "./tree-model.js";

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
