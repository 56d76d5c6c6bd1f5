import { format } from "../../lib/format.js";
import { compareLines, linesOf } from "../../lib/lines.js";
import { link } from "../../lib/paths.js";
import { html, useLayoutEffect, useRef, useState } from "../../lib/preact.js";
import { useShortcuts } from "../../widgets/keyboard.js";
import { Diff } from "../../widgets/value.js";
import { useVirtualList } from "../../widgets/virtual-list.js";

const keyOf = (row) => `${row.index} ${row.note ?? row.path}`;

export const ROW = 25; // pixels, --row in the style sheet

const exact = (ms) =>
  format
    .when(ms)
    .replace(/:..:..$/, (end) => `${end}.${String(ms % 1000).padStart(3, "0")}`);

const LETTERS = 200;
const short = (text) => (text.length > LETTERS ? `${text.slice(0, LETTERS)}…` : text);

const wordsOf = (line) => line.map(([, word]) => word).join("");

// Summarize a change in one line: the first differing lines, without a long common prefix.
function difference({ old, new: now }) {
  if (old == null || now == null || old === now || old.length + now.length > 20_000)
    return [null, short(now ?? old ?? "")];
  const lines = compareLines(...[old, now].map((text) => linesOf(text).map(wordsOf)));
  const [before, after] = ["-", "+"].map(
    (kind) => lines.find(([of]) => of === kind)?.[1].replace(/^ +|,$/g, "") ?? "",
  );
  let same = 0;
  while (same < before.length && before[same] === after[same]) same += 1;
  const cut = same > 24 ? same - 8 : 0;
  return [before, after].map((text) => short(cut ? `…${text.slice(cut)}` : text));
}

const differences = new WeakMap();

function Value({ row }) {
  const { old, new: now, old_size: before, new_size: size, dir } = row;
  if (dir) return html`<span class="dim">directory</span>`;
  if (now == null && size != null)
    return html`<span class="dim">${format.bytes(size)}</span>`;
  if (now == null && old == null)
    return html`<span class="dim">${before == null ? "" : format.bytes(before)}</span>`;
  if (!differences.has(row)) differences.set(row, difference(row));
  const [was, is] = differences.get(row);
  return html`${was != null && html`<span class="old">${was}</span><span class="arrow">→</span>`}${is}`;
}

const cell = (look, content, title) =>
  html`<span role="gridcell" class=${look} title=${title}>${content}</span>`;

const cells = {
  one: (row) => [
    cell("dim", row.time ? exact(row.time) : "earlier", format.moment(row.time)),
    cell("dim", format.number(row.index)),
    cell("act", row.action),
    cell(["deleted", "expired"].includes(row.kind) && "end", row.path, row.path),
    cell(null, html`<${Value} row=${row} />`),
    cell("dim num", format.duration(row.ttl)),
  ],
  note: ({ note }) => cell("note", note),
};

// Whether the change has a value for which only the size is kept.
const hasOmittedValue = ({ old, new: now, old_size: before, new_size: size }) =>
  (old == null && before != null) || (now == null && size != null);

function Details({ row, slots, measure }) {
  const place = useRef(null);
  useLayoutEffect(() => {
    const sizes = new ResizeObserver(() =>
      measure(Math.ceil(place.current.offsetHeight / ROW)),
    );
    sizes.observe(place.current);
    return () => sizes.disconnect();
  }, []);
  const { root, path, dir, old, new: now, old_size: before, new_size: size } = row;
  const sizes = [
    before != null && `${format.bytes(before)} before`,
    size != null && `${format.bytes(size)} after`,
  ];
  return html`<div role="row" style=${{ height: `${slots * ROW}px` }}>
    <div class="more" role="gridcell" ref=${place}>
      ${
        hasOmittedValue(row)
          ? html`<p class="dim">Not shown: ${sizes.filter(Boolean).join(", ")}.</p>`
          : !dir && html`<${Diff} before=${old} after=${now} />`
      }
      <p class="on"><a href=${link.keys(root, path)}>Go to this key</a></p>
    </div>
  </div>`;
}

const namesOf = (root) => [
  "Received",
  root === "v3" ? "Revision" : "Index",
  "Change",
  "Key",
  "Value",
  "TTL",
];

// Render the visible rows. Row `open` is followed by its details. `turn(row)` expands or collapses
// a row.
export function ChangeList({ root, rows, open, turn, ...on }) {
  const [height, measure] = useState(4);
  const [current, setCurrent] = useState(null);
  const at = rows.indexOf(open);
  const slots = at < 0 ? 0 : height;
  const {
    listRef: list,
    first: from,
    end: to,
  } = useVirtualList(rows.length + slots, ROW);
  const rowAt = (slot) => (at < 0 || slot <= at ? slot : Math.max(at, slot - slots));
  const slotOf = (row) => row + (row > at ? slots : 0);
  const [first, last] = [rowAt(from), rowAt(to - 1) + 1];
  const drawn = rows.slice(first, last);
  const space = {
    paddingTop: `${slotOf(first) * ROW}px`,
    paddingBottom: `${(rows.length + slots - slotOf(last)) * ROW}px`,
  };

  useLayoutEffect(() => {
    if (!current) return;
    document.getElementById("current-change")?.scrollIntoView({ block: "nearest" });
    list.current.parentElement.focus({ preventScroll: true });
  }, [current]);

  const isOpen = (row) => row === open;
  const move = (step) => () =>
    setCurrent(
      rows[
        current
          ? Math.max(0, Math.min(rows.length - 1, rows.indexOf(current) + step))
          : first
      ],
    );
  const set = (wanted) => () =>
    current && !current.note && isOpen(current) !== wanted && turn(current);
  const keys = {
    ArrowDown: move(1),
    ArrowUp: move(-1),
    ArrowRight: set(true),
    ArrowLeft: set(false),
    Enter: () => set(!isOpen(current))(),
  };
  const press = (event) => {
    if (!keys[event.key] || event.target !== event.currentTarget) return;
    event.preventDefault();
    keys[event.key]();
  };
  useShortcuts({ j: move(1), k: move(-1) });

  const line = (row, number) => {
    const kind = row.note ? "note" : "one";
    return [
      html`<div
        key=${keyOf(row)}
        id=${row === current && "current-change"}
        class=${`row ${kind}`}
        role="row"
        aria-rowindex=${first + number + 2}
        aria-level="1"
        aria-expanded=${row.note ? null : String(isOpen(row))}
        onClick=${() => row.note || ((setCurrent(row), turn(row)))}
      >
        ${cells[kind](row)}
      </div>`,
      row === open &&
        html`<${Details} key=${`${keyOf(row)} more`} row=${row} slots=${slots} measure=${measure} />`,
    ];
  };
  return html`<div
    class="log scroll"
    role="treegrid"
    tabindex="0"
    aria-label="Events, newest first"
    aria-rowcount=${rows.length + 1}
    aria-activedescendant=${drawn.includes(current) ? "current-change" : null}
    onKeyDown=${press}
    ...${on}
  >
    <div class="row names" role="row" aria-rowindex="1">
      ${namesOf(root).map((name) => html`<span role="columnheader" class=${name === "TTL" && "num"}>${name}</span>`)}
    </div>
    <div role="rowgroup" ref=${list} style=${space}>${drawn.flatMap(line)}</div>
  </div>`;
}
