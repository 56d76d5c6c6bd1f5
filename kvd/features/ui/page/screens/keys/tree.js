import { format } from "../../lib/format.js";
import { link, navigate, topOf } from "../../lib/paths.js";
import { html, useLayoutEffect, useNow, useState } from "../../lib/preact.js";
import { Icon } from "../../widgets/controls.js";
import { useShortcuts } from "../../widgets/keyboard.js";
import { lifetime } from "../../widgets/status.js";
import { useVirtualList } from "../../widgets/virtual-list.js";
import { useLoading, useTree } from "./tree-model.js";

const ROW_PX = 25;

const label = ({ root, path, name }) => (path === topOf(root) ? root : name || "/");

function Row({ row, id, here, active, now, onClick }) {
  const { entry, level } = row;
  const style = { "--level": level };
  if (!entry) {
    return html`<li role="none" style=${style}>
      <span class="leaf" /><span class="dim">Loading…</span>
    </li>`;
  }
  const { dir, open, value, text, count } = entry;
  return html`<li
    id=${id}
    role="treeitem"
    class=${active ? "active" : ""}
    aria-level=${level + 1}
    aria-setsize=${row.count}
    aria-posinset=${row.at + 1}
    aria-selected=${here}
    aria-expanded=${dir ? Boolean(open) : null}
    style=${style}
    onClick=${onClick}
  >
    ${dir ? html`<${Icon} name="twist" class=${open ? "twist open" : "twist"} />` : html`<span class="leaf" />`}
    <span class=${dir ? "dir" : "name"}>${label(entry)}</span>
    <span class="peek">${dir || text !== false ? value : "binary"}</span>
    <span class=${dir ? "end" : "end ttl"}>${dir ? format.number(count) : lifetime(entry, now)}</span>
  </li>`;
}

export function Tree({ tree, route }) {
  useTree(tree);
  const now = useNow();
  const { rows } = tree;
  const {
    listRef: list,
    first: first,
    end: last,
  } = useVirtualList(rows.length, ROW_PX);
  const [cursor, setCursor] = useState(null);
  const same = (entry, other) =>
    entry?.root === other?.root && entry?.path === other?.path;
  const isHere = ({ entry }) => same(entry, route);
  const at = cursor
    ? rows.findIndex(({ entry }) => same(entry, cursor) && entry.dir === cursor.dir)
    : -1;
  const shown = rows.slice(first, last);
  useLoading(tree, shown, now);

  const see = (index) => {
    const scroller = list.current.parentElement;
    const top = index * ROW_PX;
    if (top < scroller.scrollTop) scroller.scrollTop = top;
    else if (top + 2 * ROW_PX > scroller.scrollTop + scroller.clientHeight)
      scroller.scrollTop = top + 2 * ROW_PX - scroller.clientHeight;
  };
  const move = (index) => {
    const next = Math.max(0, Math.min(rows.length - 1, index));
    if (!rows[next]?.entry) return;
    setCursor(rows[next].entry);
    see(next);
    list.current.focus({ preventScroll: true });
  };
  // Keyboard navigation starts at the open key.
  useLayoutEffect(() => {
    const index = rows.findIndex(isHere);
    if (index < 0) return;
    setCursor(rows[index].entry);
    see(index);
  }, [route.root, route.path, rows.some(isHere)]);

  const enter = ({ root, path }) => navigate(link.keys(root, path));
  const click = (entry) => (event) => {
    const twist = event.target.closest(".twist");
    if (entry.dir)
      tree.toggle(
        entry,
        twist || (entry.root === route.root && entry.path === route.path)
          ? !entry.open
          : true,
      );
    if (!twist) enter(entry);
  };
  const press = (event) => {
    const { entry, level } = rows[at] ?? {};
    const above = () =>
      rows.findLastIndex((row, index) => index < at && row.level < level);
    const actions = {
      ArrowDown: () => move(at + 1),
      ArrowUp: () => move(at - 1),
      Home: () => move(0),
      End: () => move(rows.length - 1),
      ArrowRight: () => entry?.dir && (entry.open ? move(at + 1) : tree.toggle(entry)),
      ArrowLeft: () =>
        entry?.open ? tree.toggle(entry) : above() >= 0 && move(above()),
      Enter: () => entry && enter(entry),
    };
    if (!actions[event.key] || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    actions[event.key]();
  };
  useShortcuts({ j: () => move(at + 1), k: () => move(Math.max(0, at - 1)) });

  const space = {
    paddingTop: `${first * ROW_PX}px`,
    paddingBottom: `${(rows.length - last) * ROW_PX + 10}px`,
  };
  return html`<div class="scroll">
    <ul
      role="tree"
      aria-label="Keys"
      tabindex="0"
      ref=${list}
      style=${space}
      aria-activedescendant=${at >= first && at < last ? `row-${at}` : null}
      onKeyDown=${press}
    >
      ${shown.map(
        (row, index) => html`<${Row}
          key=${row.entry ? row.entry.root + row.entry.path + (row.entry.dir ? "/" : "") : `more ${row.directory.root}${row.directory.path}`}
          id=${`row-${first + index}`}
          row=${row}
          here=${isHere(row)}
          active=${first + index === at}
          now=${now}
          onClick=${row.entry && click(row.entry)}
        />`,
      )}
    </ul>
  </div>`;
}
