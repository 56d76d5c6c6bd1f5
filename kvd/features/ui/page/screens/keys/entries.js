import { format } from "../../lib/format.js";
import { link } from "../../lib/paths.js";
import { html, useEffect, useNow } from "../../lib/preact.js";
import { lifetime, Waiting } from "../../widgets/status.js";
import { useVirtualList } from "../../widgets/virtual-list.js";
import { useLoading } from "./tree-model.js";

const ROW_PX = 29;

// Names are shown relative to `path`.
export function Entries({ tree, directory, path }) {
  const now = useNow();
  const { children = [], next, root, match, problem } = directory;
  const count = children.length + (next ? 1 : 0);
  const { listRef: list, first: first, end: last } = useVirtualList(count, ROW_PX);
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
export const inside = ({ root, count }) =>
  count == null
    ? ""
    : root === "v3"
      ? format.count(count, "key")
      : format.count(count, "entry", "entries");
