// The Events screen: recent key changes, followed by live ones.
import {
  Diff,
  follow,
  format,
  go,
  html,
  Icon,
  link,
  memberTime,
  parentOf,
  registerScreen,
  REPLAYED,
  topOf,
  useEffect,
  useKeys,
  useLayoutEffect,
  useMemo,
  useNow,
  useRef,
  useState,
  useWindow,
} from "./shell.js";
import { Command, ReadablePaths, quoted } from "./keys.js";
import { compareLines, linesOf } from "./value.js";

const ROWS_MAX = 5000;
const RENDER_MS = 100;
const AROUND = 20; // changes shown on each side of a linked one

// The kinds of change, by effect rather than action name. In v3, an expiry is a deletion.
const kindsOf = (root) => [
  "set",
  "created",
  "deleted",
  ...(root === "v2" ? ["expired"] : []),
];

const keyOf = (row) => `${row.index} ${row.note ?? row.path}`;

// Watch the changes at and below a path, from `back` indexes before `present`. If `at` is an index,
// show only those around it. Returns {rows, total, problem}, newest first, where `total` also counts
// dropped rows. `count` is called with the number of live changes.
function useChanges({ root, below, kinds, at }, present, back, count) {
  const [log, setLog] = useState({ rows: [], total: 0 });
  useEffect(() => {
    let [rows, fresh, total, timer] = [[], [], 0, null];
    const render = () => {
      timer = null;
      total += fresh.length;
      rows = fresh
        .reverse()
        .concat(rows)
        .sort((a, b) => b.index - a.index)
        .slice(0, ROWS_MAX);
      fresh = [];
      setLog({ rows, total });
    };
    const add = (row) => {
      fresh.push(row);
      timer ??= setTimeout(render, RENDER_MS);
    };
    const changes = (list) => {
      const live = list.filter(({ index }) => index > present);
      for (const change of live) change.time = memberTime();
      count(live.length);
      for (const change of list) {
        if (at && change.index > at + AROUND) return stop();
        if (!kinds.length || kinds.includes(change.kind)) add(change);
      }
      return undefined;
    };
    const missed = (index) =>
      add({
        index,
        note:
          index > present
            ? "Changes may have been missed here"
            : "The member has discarded earlier changes",
      });
    const broken = (problem) => setLog({ rows, total, problem });
    render();
    const stop = follow(
      root,
      below,
      { recursive: true, after: at ? at - AROUND : present - back },
      { changes, missed, broken },
    );
    return () => {
      stop();
      clearTimeout(timer);
    };
  }, [root, below, kinds.join(), at, back]);
  return log;
}

const ROW = 25; // pixels, --row in the style sheet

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
          : !dir && html`<${Diff} old=${old} now=${now} />`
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
function ChangeList({ root, rows, open, turn, ...on }) {
  const [height, measure] = useState(4);
  const [current, setCurrent] = useState(null);
  const at = rows.indexOf(open);
  const slots = at < 0 ? 0 : height;
  const [list, from, to] = useWindow(rows.length + slots, ROW);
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
  useKeys({ j: move(1), k: move(-1) });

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

// "#/events?root=v3&below=a/&kinds=set,created&at=47997"; `at` is an index to show. Without
// `root`, a `below` path is in v2, and the whole store is the user's `home` API.
const readParams = (
  home,
  { below, root = below == null ? home : "v2", kinds = "", at },
) => ({
  root,
  below: below ?? topOf(root),
  kinds: kinds.split(",").filter((kind) => kindsOf(root).includes(kind)),
  at: Number(at) || null,
});

const address = ({ root, below, kinds, at }) =>
  link.events({
    root: root === "v2" && below !== "/" ? null : root,
    below: below === topOf(root) ? null : below,
    kinds: kinds.join() || null,
    at,
  });

const capital = (word) => word[0].toUpperCase() + word.slice(1);

function EventFilters({ params, roots, held, waiting, turn, earlier }) {
  const [text, setText] = useState(params.below);
  const timer = useRef(null);
  useEffect(() => setText(params.below), [params.below]);
  // The timer outlives a render, so it needs the latest filters, and must not outlive the view.
  const latest = useRef(null);
  latest.current = params;
  useLayoutEffect(() => () => clearTimeout(timer.current), [params.root]);
  const show = (more) =>
    go(address({ ...latest.current, at: null, ...more }), { replace: true });
  const type = ({ target: { value } }) => {
    setText(value);
    clearTimeout(timer.current);
    const below = params.root === "v2" && !value.startsWith("/") ? `/${value}` : value;
    timer.current = setTimeout(() => show({ below }), 400);
  };
  const all = kindsOf(params.root);
  const shown = params.kinds.length ? params.kinds : all;
  const pick = (kind) => {
    const kinds = all.filter((name) => shown.includes(name) !== (name === kind));
    show({ kinds: kinds.length === all.length ? [] : kinds });
  };
  return html`<div class="sieve">
    <label class="field">
      <${Icon} name="sieve" />
      <input value=${text} aria-label="Key or prefix" autocomplete="off" spellcheck=${false} onInput=${type} />
    </label>
    ${
      roots.length > 1 &&
      html`<nav class="choice" aria-label="API version">
      ${roots.map((root) => {
        const here = root === params.root;
        return html`<a href=${address({ root, below: topOf(root), kinds: params.kinds })} aria-current=${here ? "true" : null}>${root}</a>`;
      })}
    </nav>`
    }
    <fieldset class="kinds">
      <legend class="hidden-label">Event types</legend>
      ${all.map(
        (kind) => html`<label>
          <input type="checkbox" checked=${shown.includes(kind)} onChange=${() => pick(kind)} />${capital(kind)}
        </label>`,
      )}
    </fieldset>
    <button class="button" disabled=${!earlier} onClick=${earlier}>Load earlier</button>
    <button class="button" onClick=${turn}>
      <${Icon} name=${held ? "twist" : "pause"} />
      ${held ? `Resume${waiting ? `, ${format.number(waiting)} new` : ""}` : "Pause"}
    </button>
  </div>`;
}

const terminal = ({ root, below }, index) =>
  root === "v2"
    ? `kvctl --api 2 watch --recursive --forever --after-index ${index} ${quoted(below)}`
    : `kvctl watch --prefix --rev ${index + 1} ${quoted(below)}`;

function Busiest({ root, rows }) {
  const counts = new Map();
  for (const { path, note } of rows) {
    const directory = !note && parentOf(root, path);
    if (directory) counts.set(directory, (counts.get(directory) ?? 0) + 1);
  }
  const busiest = Array.from(counts, ([path, count]) => ({ path, count }))
    .sort((a, b) => b.count - a.count)
    .slice(0, 5);
  if (!busiest.length) return null;
  const most = busiest[0].count;
  return html`<section>
    <h2>Busiest directories in this list</h2>
    <ul class="busy">
      ${busiest.map(
        ({ path, count }) => html`<li key=${path}>
          <a class="mono" href=${address({ root, below: path, kinds: [] })}>${path}</a>
          <span>${format.number(count)}</span>
          <i style=${{ "--part": `${(100 * count) / most}%` }} />
        </li>`,
      )}
    </ul>
  </section>`;
}

function Aside({ params, rows, index }) {
  return html`<aside class="aside scroll" aria-label="More about events">
    <${Busiest} root=${params.root} rows=${rows} />
    <section>
      <h2>Watch from the command line</h2>
      <${Command} text=${terminal(params, index)} />
    </section>
  </aside>`;
}

const BARS = 150; // two seconds per bar

class Rate {
  counts = new Map();

  add(count) {
    const second = Math.floor(memberTime() / 1000);
    this.counts.set(second, (this.counts.get(second) ?? 0) + count);
  }

  // The bars for five minutes, and the change rate over the last five full seconds.
  look() {
    const now = Math.floor(memberTime() / 1000);
    const bars = new Array(BARS).fill(0);
    let recent = 0;
    for (const [second, count] of this.counts) {
      const at = BARS - 1 - Math.floor(now / 2) + Math.floor(second / 2);
      if (at < 0) this.counts.delete(second);
      else if (at < BARS) bars[at] += count;
      if (second < now && second >= now - 5) recent += count;
    }
    return [bars, recent / 5];
  }
}

function RateChart({ rate }) {
  useNow();
  const [bars, mean] = rate.look();
  const highest = Math.max(...bars);
  const usual = bars.filter(Boolean).toSorted((a, b) => a - b);
  const words = `Events in the last five minutes, peak ${format.number(highest / 2)} per second`;
  return html`<div class="pulse">
    <svg viewBox="0 0 1198 52" preserveAspectRatio="none" role="img" aria-label=${words}>
      ${bars.map((count, at) => {
        const height = count && 1 + (count / Math.max(highest, 10)) * 50;
        const hot = count > 10 && count > usual[usual.length >> 1] * 3;
        return html`<rect class=${hot && "hot"} x=${at * 8} y=${52 - height} width="6" height=${height} />`;
      })}
    </svg>
    <p><b>${mean > 0 && mean < 1 ? "< 1" : format.number(mean)}</b><br /><span class="dim">events per second</span></p>
  </div>`;
}

// Whether the pointer moved recently, in which case rows should not shift under it.
function usePointerMoved() {
  const [pointed, setPointed] = useState(false);
  const timer = useRef(null);
  const point = () => {
    clearTimeout(timer.current);
    timer.current = setTimeout(() => setPointed(false), 1500);
    setPointed(true);
  };
  return [pointed, point];
}

function Problem({ problem: { code, message }, root, user }) {
  const to = (below) => address({ root, below, kinds: [] });
  return html`<div class="apart" role="alert">${code === "forbidden" ? html`<${ReadablePaths} user=${user} root=${root} to=${to} />` : message}</div>`;
}

function Events({ route, me, status }) {
  const params = readParams(route.root, route.params);
  const { root, below, kinds, at } = params;
  const question = [root, below, kinds.join(), at];
  const [paused, setPaused] = useState(false);
  const [away, setAway] = useState(false);
  const [open, setOpen] = useState(null);
  const [back, setBack] = useState(REPLAYED);
  const [pointed, point] = usePointerMoved();
  const scroller = () => document.querySelector(".log");
  const rate = useMemo(() => new Rate(), [...question, back]);
  const present = (status ?? me)[root === "v3" ? "revision" : "index"];
  const latest = useChanges(params, present, back, (count) => rate.add(count));
  const held = Boolean(paused || away || open || at);
  // While held, keep showing the same rows. A new list replaces them regardless.
  const shown = useRef(latest);
  if (!(held || pointed) || at || !latest.total || !shown.current.total)
    shown.current = latest;
  const { rows, total } = shown.current;

  useEffect(() => setOpen(null), [...question, back]);
  // Open the event from the URL.
  const linked = at ? rows.findIndex(({ index, note }) => index === at && !note) : -1;
  useEffect(() => {
    if (linked < 0) return;
    setOpen(rows[linked]);
    scroller().scrollTop = (linked - 4) * ROW;
  }, [at, linked < 0]);

  const turn = (row) => {
    const next = row === open ? null : row;
    setOpen(next);
    // Update the URL, so that it links to this event.
    history.replaceState(null, "", address({ ...params, at: next?.index }));
  };
  const toggle = () => {
    setPaused(!held);
    if (!held) return;
    setOpen(null);
    scroller().scrollTop = 0;
    go(address({ ...params, at: null }), { replace: true });
  };
  useKeys({ p: toggle });

  const hasEarlier = !at && back < present && total < ROWS_MAX && !rows.at(-1)?.note;
  const earlier = hasEarlier && (() => (setPaused(false), setBack(back * 5)));
  const list = {
    root,
    rows,
    open,
    turn,
    onPointerMove: point,
    onScroll: ({ target }) => setAway(target.scrollTop > ROW),
  };
  return html`<main class="screen" id="events" aria-label="Events">
    <div class="stream">
      <h1 class="hidden-label">Events</h1>
      <${EventFilters} params=${params} roots=${me.roots} held=${held} waiting=${latest.total - total} turn=${toggle} earlier=${earlier} />
      <${RateChart} rate=${rate} />
      <${ChangeList} ...${list} />
      ${
        latest.problem
          ? html`<${Problem} problem=${latest.problem} root=${root} user=${me.user} />`
          : !rows.length &&
            html`<p class="apart dim">No recent changes here. New changes appear as they happen.</p>`
      }
    </div>
    <${Aside} params=${params} rows=${rows} index=${rows[0]?.index ?? present} />
  </main>`;
}

registerScreen({
  name: "events",
  title: "Events",
  hotkey: "e",
  component: Events,
  keys: [
    ["j k", "next and previous event"],
    ["→ ←", "expand or collapse"],
    ["p", "pause or resume"],
  ],
});
