// The key tree, with its keyboard navigation.

import { differsAtEnd, keepCurrent, useChildDetails } from "../../data/keys.js";
import { useQueries } from "../../data/query.js";
import { clamp, format } from "../../lib/format.js";
import { link, navigate } from "../../lib/paths.js";
import { html, useLayoutEffect, useState } from "../../lib/preact.js";
import { Icon } from "../../widgets/controls.js";
import { keyHandler, useShortcuts } from "../../widgets/keyboard.js";
import { ClippedName } from "../../widgets/name.js";
import { Pending, PendingRows } from "../../widgets/status.js";
import { useVirtualList } from "../../widgets/virtual-list.js";
import { ChildTtl, Preview } from "./entries.js";
import { isSamePlace, placeId } from "./tree-model.js";

const ROW_PX = 25; // --row in the style sheet

const openPlace = ({ root, path }) => navigate(link.keys(root, path));

// The v3 key "a/" has the same path as its directory.
const rowKey = ({ child, query, level }) =>
  child ? `${child.dir} ${placeId(child)}` : (query?.source.key.join() ?? level);

const RowName = ({ row: { child, items, position } }) => html`
  <${ClippedName}
    text=${child.name || "/"}
    cutsStart=${differsAtEnd(items, position)}
  />`;

function DirectoryCells(row) {
  const { child, isOpen, count } = row;
  const { data, error } = useChildDetails(child);
  const size = data
    ? format.number(data.count ?? count)
    : html`<${Pending} error=${error} />`;
  return html`
    <${Icon} name="twist" class=${isOpen ? "twist open" : "twist"} />
    <span class="dir"><${RowName} row=${row} /></span>
    <span class="peek" />
    <span class="end">${size}</span>`;
}

function KeyCells(row) {
  const { child } = row;
  const details = useChildDetails(child);
  return html`
    <span class="leaf" />
    <span class="name"><${RowName} row=${row} /></span>
    <span class="peek"><${Preview} child=${child} details=${details} /></span>
    <span class="end ttl"><${ChildTtl} child=${child} /></span>`;
}

function Row({ id, row, isSelected, isActive, setOpen }) {
  const { child, level, isOpen } = row;
  const style = { "--level": level };
  if (!child) {
    const text = row.query
      ? html`<${PendingRows} query=${row.query} />`
      : html`<span class="dim">Earlier names are left out.</span>`;
    return html`<li role="none" style=${style}><span class="leaf" />${text}</li>`;
  }
  const onClick = (event) => {
    const isOnArrow = event.target.closest(".twist");
    if (child.dir) setOpen(child, isOnArrow || isSelected ? !isOpen : true);
    if (!isOnArrow) openPlace(child);
  };
  return html`
    <li
      id=${id}
      role="treeitem"
      class=${isActive ? "active" : ""}
      style=${style}
      aria-level=${level + 1}
      aria-setsize=${row.siblings}
      aria-posinset=${row.position + 1}
      aria-selected=${isSelected}
      aria-expanded=${child.dir ? isOpen : null}
      onClick=${onClick}
    >
      <${child.dir ? DirectoryCells : KeyCells} ...${row} />
    </li>`;
}

/** Scroll as little as possible to show the row at a position, and the one after it. */
function revealRow(scroller, position) {
  const top = position * ROW_PX;
  const least = top + 2 * ROW_PX - scroller.clientHeight;
  scroller.scrollTop = clamp(scroller.scrollTop, Math.min(least, top), top);
}

/** Track the position of the `active` row, which starts at the selected one. */
function useTreeCursor({ rows, selected, setOpen }, listRef) {
  const [cursor, setCursor] = useState(null);
  const active = rows.findIndex(
    (row) => isSamePlace(row.child, cursor) && row.child.dir === cursor.dir,
  );
  const activate = (position) => {
    if (!rows[position]?.child) return;
    setCursor(rows[position].child);
    revealRow(listRef.current.parentElement, position);
  };
  const moveTo = (position) => {
    activate(clamp(position, 0, rows.length - 1));
    listRef.current.focus({ preventScroll: true });
  };
  const selectedPosition = rows.findIndex((row) => isSamePlace(row.child, selected));
  useLayoutEffect(
    () => activate(selectedPosition),
    [placeId(selected), selectedPosition >= 0],
  );

  const { child, level, isOpen } = rows[active] ?? {};
  useShortcuts({ j: () => moveTo(active + 1), k: () => moveTo(active - 1) });
  const onKeyDown = keyHandler({
    ArrowDown: () => moveTo(active + 1),
    ArrowUp: () => moveTo(active - 1),
    Home: () => moveTo(rows.findIndex((row) => row.child)),
    End: () => moveTo(rows.findLastIndex((row) => row.child)),
    ArrowRight() {
      if (isOpen) moveTo(active + 1);
      else if (child?.dir) setOpen(child, true);
    },
    ArrowLeft() {
      if (isOpen) setOpen(child, false);
      else activate(rows.slice(0, active).findLastIndex((row) => row.level < level));
    },
    Enter() {
      if (child) openPlace(child);
    },
  });
  return { active, onKeyDown };
}

/** The visible `rows` of `useKeyTree`. `selected` is the open place. */
export function Tree({ rows, selected, setOpen }) {
  const { listRef, first, end, padding } = useVirtualList(rows.length, ROW_PX);
  const { active, onKeyDown } = useTreeCursor({ rows, selected, setOpen }, listRef);
  const visible = rows.slice(first, end);
  keepCurrent(useQueries(), visible);
  const renderRow = (row, offset) => html`
    <${Row}
      key=${rowKey(row)}
      id="row-${first + offset}"
      row=${row}
      isSelected=${isSamePlace(row.child, selected)}
      isActive=${first + offset === active}
      setOpen=${setOpen}
    />`;
  const isActiveVisible = active >= first && active < end;
  return html`
    <div class="scroll">
      <ul
        ref=${listRef}
        role="tree"
        tabindex="0"
        style=${padding}
        aria-label="Keys"
        aria-busy=${visible.some((row) => !row.child && row.query)}
        aria-activedescendant=${isActiveVisible ? `row-${active}` : null}
        onKeyDown=${onKeyDown}
      >
        ${visible.map(renderRow)}
      </ul>
    </div>`;
}
