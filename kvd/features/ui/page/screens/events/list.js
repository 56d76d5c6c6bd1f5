// The list of events. A row is a Change, or has a `note` about a gap.

import { useStamps } from "../../data/changes.js";
import { isOmitted } from "../../lib/bytes.js";
import { capitalize, clamp, format } from "../../lib/format.js";
import { diffValues } from "../../lib/lines.js";
import { INDEX_TERMS, link } from "../../lib/paths.js";
import { html, useLayoutEffect, useMemo, useRef, useState } from "../../lib/preact.js";
import { BeforeLost } from "../../widgets/history.js";
import { keyHandler, useShortcuts } from "../../widgets/keyboard.js";
import { ClippedName, Name } from "../../widgets/name.js";
import { CAUSES, StampText } from "../../widgets/stamp.js";
import { Diff } from "../../widgets/value.js";
import { rowPadding, useVirtualList } from "../../widgets/virtual-list.js";
import { historyLink } from "./filters.js";

const CURRENT_ROW_ID = "current-change";
const ROWS_ABOVE_TARGET = 4;
const INITIAL_DETAIL_SLOTS = 4;
const SUMMARY_CHARACTERS = 200;
const COMPARED_BYTES_MAX = 20_000;
const COMMON_PREFIX_MAX = 24;
const COMMON_PREFIX_KEPT = 8;

// As in the style sheet, which gives a row two lines on a phone.
const phone = matchMedia("(max-width: 760px)");
const rowPx = () => (phone.matches ? 44 : 25);

/** Scroll the list so that the row at a position is near its top. */
export function scrollToRow(scroller, position) {
  scroller.scrollTop = (position - ROWS_ABOVE_TARGET) * rowPx();
}

/** Scroll the list down by a number of rows. */
export function scrollByRows(scroller, count) {
  scroller.scrollTop += count * rowPx();
}

function formatTime(ms) {
  const fraction = String(ms % 1000).padStart(3, "0");
  return format.when(ms).replace(/:..:..$/, `$&.${fraction}`);
}

const truncate = (text) =>
  text.length > SUMMARY_CHARACTERS ? `${text.slice(0, SUMMARY_CHARACTERS)}…` : text;

/** Return the first removed and the first added line, without a long common prefix. */
function firstDifference(before, after) {
  const diff = diffValues(before, after);
  const [removed, added] = ["-", "+"].map((wanted) => {
    const [, line = ""] = diff.find(([sign]) => sign === wanted) ?? [];
    return line.replace(/^ +|,$/g, "");
  });
  let common = 0;
  while (common < removed.length && removed[common] === added[common]) common += 1;
  if (common <= COMMON_PREFIX_MAX) return [removed, added];
  return [removed, added].map((line) => `…${line.slice(common - COMMON_PREFIX_KEPT)}`);
}

function renderSummary({ dir, before, after }) {
  if (dir) return html`<span class="dim">directory</span>`;
  const { text, size } = after ?? before ?? {};
  if (text === undefined) return html`<span class="dim">${format.bytes(size)}</span>`;
  const hasChanged = before?.text !== undefined && before.text !== text;
  if (!hasChanged || before.size + size > COMPARED_BYTES_MAX) return truncate(text);
  const [removed, added] = firstDifference(before.text, text).map(truncate);
  return html`<span class="old">${removed}</span><span class="arrow">→</span>${added}`;
}

const Cell = ({ children, ...attributes }) =>
  html`<span role="gridcell" ...${attributes}>${children}</span>`;

/** The time of a change's Stamp, or else the time at which the page received it. */
function TimeCell({ received, stamp }) {
  if (!stamp && !received) return html`<${Cell} class="dim">earlier<//>`;
  const time = stamp?.time ?? received;
  const title = (stamp ? "" : "Received at ") + format.moment(time);
  return html`<${Cell} class="dim" title=${title}>${formatTime(time)}<//>`;
}

function UserCell({ stamp }) {
  if (!stamp?.user) return html`<${Cell} class="dim">${CAUSES[stamp?.cause]}<//>`;
  return html`<${Cell}><${ClippedName} text=${stamp.user} /><//>`;
}

function renderCells(row, stamp) {
  const { root, note, time, index, action, kind, path, ttl } = row;
  if (note) return html`<${Cell} class="note">${note}<//>`;
  const isRemoval = kind === "deleted" || kind === "expired";
  const ttlCell = html`<${Cell} class="dim num">${format.duration(ttl)}<//>`;
  return html`
    <${TimeCell} received=${time} stamp=${stamp} />
    <${Cell} class="dim">${format.number(index)}<//>
    <${Cell} class="act">${action}<//>
    <${Cell} class=${isRemoval && "end"}>
      <${ClippedName} text=${path} cutsStart />
    <//>
    <${Cell}>${renderSummary(row)}<//>
    ${root === "v3" ? html`<${UserCell} stamp=${stamp} />` : ttlCell}`;
}

function Row({ row, stamp, position, isCurrent, isExpanded, onClick, children }) {
  const cells = useMemo(() => renderCells(row, stamp), [row, stamp]);
  return html`
    <div
      id=${isCurrent ? CURRENT_ROW_ID : null}
      class=${row.note ? "row note" : "row"}
      role="row"
      aria-rowindex=${position + 2}
      aria-level="1"
      aria-expanded=${row.note ? null : isExpanded}
      onClick=${onClick}
    >
      ${cells}
    </div>
    ${isExpanded && children}`;
}

function FullChange({ root, dir, before, after }) {
  if (dir || !(before || after)) return null;
  if (!isOmitted(before) && !isOmitted(after)) {
    return html`<${Diff} before=${before?.text} after=${after?.text} />`;
  }
  const sizes = [
    before && `${format.bytes(before.size)} before`,
    after && `${format.bytes(after.size)} after`,
  ];
  return html`
    <p class="dim">
      Not shown: ${sizes.filter(Boolean).join(", ")}.
      ${" "}${root === "v3" ? "History" : "The key's page"} compares long texts.
    </p>`;
}

/** The panel below an expanded row. `onResize` gets the slots that it needs. */
function Details({ row, stamp, filter, slots, onResize }) {
  const contentRef = useRef(null);
  useLayoutEffect(() => {
    const content = contentRef.current;
    const observer = new ResizeObserver(() =>
      onResize(Math.ceil(content.offsetHeight / rowPx())),
    );
    observer.observe(content);
    return () => observer.disconnect();
  }, []);
  const index = format.number(row.index);
  const ttl = row.ttl ? `, TTL ${format.duration(row.ttl)}` : "";
  const revisionLink = html`
    <a href=${historyLink(filter, row.index)}>Show or undo in History</a>`;
  return html`
    <div role="row" style=${{ height: `${slots * rowPx()}px` }}>
      <div class="more" role="gridcell" ref=${contentRef}>
        <p class="dim narrow">
          <${Name} text=${row.path} />, ${INDEX_TERMS[row.root]} ${index}${ttl}
        </p>
        ${stamp && html`<p class="dim"><${StampText} stamp=${stamp} /></p>`}
        ${row.isBeforeLost && html`<${BeforeLost} />`}
        <${FullChange} ...${row} />
        <p class="on">
          <a href=${link.keys(row.root, row.path)}>Go to this key</a>
          ${row.root === "v3" && revisionLink}
        </p>
      </div>
    </div>`;
}

function Headings({ root }) {
  const isV3 = root === "v3";
  const time = isV3 ? "Time" : "Received";
  const names = [time, capitalize(INDEX_TERMS[root]), "Change", "Key", "Value"];
  return html`
    <div class="row names" role="row" aria-rowindex="1">
      ${names.map((name) => html`<span role="columnheader">${name}</span>`)}
      <span role="columnheader" class=${!isV3 && "num"}>${isV3 ? "User" : "TTL"}</span>
    </div>`;
}

/**
 * Like `useVirtualList`. A row takes one slot, and the expanded one `detailSlots` more.
 */
function useExpandableList(rows, expanded, detailSlots) {
  const position = rows.indexOf(expanded);
  const extra = position < 0 ? 0 : detailSlots;
  const slots = useVirtualList(rows.length + extra, rowPx());
  const rowAt = (slot) => (slot <= position ? slot : Math.max(position, slot - extra));
  const slotOf = (row) => (row > position ? row + extra : row);
  const first = rowAt(slots.first);
  const end = rowAt(slots.end - 1) + 1;
  const padding = rowPadding(slotOf(first), rows.length + extra - slotOf(end), rowPx());
  return { listRef: slots.listRef, first, end, padding };
}

/** Track the `current` row of keyboard navigation, which starts at row `first`. */
function useRowCursor({ scrollerRef, rows, expanded, onToggle }, first) {
  const [current, setCurrent] = useState(null);
  useLayoutEffect(() => {
    if (!current) return;
    document.getElementById(CURRENT_ROW_ID)?.scrollIntoView({ block: "nearest" });
    scrollerRef.current.focus({ preventScroll: true });
  }, [current]);
  const move = (step) => {
    const position = current ? rows.indexOf(current) + step : first;
    setCurrent(rows[clamp(position, 0, rows.length - 1)]);
  };
  const toggle = (row) => {
    if (!row || row.note) return;
    setCurrent(row);
    onToggle(row);
  };
  useShortcuts({ j: () => move(1), k: () => move(-1) });
  const onKeyDown = keyHandler({
    ArrowDown: () => move(1),
    ArrowUp: () => move(-1),
    ArrowRight() {
      if (current !== expanded) toggle(current);
    },
    ArrowLeft() {
      if (current === expanded) toggle(current);
    },
    Enter: () => toggle(current),
  });
  return { current, toggle, onKeyDown };
}

/**
 * The visible `rows`, of which `expanded` is followed by its details.
 *
 * `onToggle` gets a row to expand or collapse. `onScrolled` gets whether the newest row
 * has left the view.
 */
export function ChangeList(props) {
  const { filter, scrollerRef, rows, expanded, onPointerMove, onScrolled } = props;
  const { root } = filter;
  const [detailSlots, setDetailSlots] = useState(INITIAL_DETAIL_SLOTS);
  const { listRef, first, end, padding } = useExpandableList(
    rows,
    expanded,
    detailSlots,
  );
  const { current, toggle, onKeyDown } = useRowCursor(props, first);
  const visible = rows.slice(first, end);
  const stamps = useStamps(
    filter,
    visible.filter((row) => row.root === "v3"),
  );
  const renderRow = (row, offset) => html`
    <${Row}
      key="${row.index} ${row.note ?? row.path}"
      row=${row}
      stamp=${stamps.get(row.index)}
      position=${first + offset}
      isCurrent=${row === current}
      isExpanded=${row === expanded}
      onClick=${() => toggle(row)}
    >
      <${Details}
        row=${row}
        stamp=${stamps.get(row.index)}
        filter=${filter}
        slots=${detailSlots}
        onResize=${setDetailSlots}
      />
    <//>`;
  return html`
    <div
      ref=${scrollerRef}
      class="log scroll ${root}"
      role="treegrid"
      tabindex="0"
      aria-label="Events, newest first"
      aria-rowcount=${rows.length + 1}
      aria-activedescendant=${visible.includes(current) ? CURRENT_ROW_ID : null}
      onKeyDown=${onKeyDown}
      onPointerMove=${onPointerMove}
      onScroll=${(event) => onScrolled(event.target.scrollTop > rowPx())}
    >
      <${Headings} root=${root} />
      <div role="rowgroup" ref=${listRef} style=${padding}>
        ${visible.map(renderRow)}
      </div>
    </div>`;
}
