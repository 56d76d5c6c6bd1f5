// The Events screen: recorded key changes, followed by live ones.
import {
  api, Diff, format, go, html, Icon, link, memberTime, registerScreen, stream, topOf,
  useEffect, useKeys, useLayoutEffect, useMemo, useNow, useRef, useState, useWindow,
} from "./shell.js";
import { Command, ReadablePaths, quoted } from "./keys.js";
import { compareLines, linesOf } from "./value.js";

const PAGE = 200;
const ROWS_MAX = 2000;

// The kinds of change, by effect rather than action name.
const KINDS = ["set", "created", "deleted", "expired"];

const NOTHING = { rows: [], waiting: [], cut: false, more: false, busiest: [], back: [], ready: false, problem: null };

const newestIndex = (row) => row.to ?? row.index;
const oldestIndex = (row) => row.from ?? row.index;
const keyOf = (row) => `${row.folded ? "many" : (row.note ?? "one")} ${oldestIndex(row)} ${row.path}`;

const matchesKinds = (kinds) => (row) =>
  !kinds.length || kinds.some((kind) => (row.folded ? row.actions[kind] : row.kind === kind));

// Prepend newer rows: [rows, whether old rows were dropped]. An updated folded row replaces its
// earlier version.
function prependRows(newer, older) {
  const folded = newer.filter((row) => row.folded);
  const grown = (row) => row.folded && folded.some(({ path, from }) => path === row.path && from === row.from);
  const rows = [...newer, ...older.filter((row) => !grown(row))];
  return [rows.slice(0, ROWS_MAX), rows.length > ROWS_MAX];
}

// Convert a stream message to rows, newest first. Missed changes get a row too.
function rowsOf({ index, changes, missed }, kinds) {
  const rows = changes.filter(matchesKinds(kinds)).sort((a, b) => newestIndex(b) - newestIndex(a));
  if (!missed) return rows;
  const note = `${format.count(missed, "change")} ${missed === 1 ? "was" : "were"} missed here`;
  return [...rows, { note, index: rows.length ? oldestIndex(rows.at(-1)) : index }];
}

function add(log, newer, held) {
  if (!newer.length) return log;
  if (held) {
    const [waiting, cut] = prependRows(newer, log.waiting);
    return { ...log, waiting, cut: log.cut || cut };
  }
  const [rows, cut] = prependRows(newer, log.rows);
  return { ...log, rows, more: log.more || cut };
}

// Move pending rows into the list. If they overflowed, the list restarts there, and older rows are
// fetched on scrolling.
function release(log) {
  if (!log.waiting.length) return log;
  const [rows, cut] = prependRows(log.waiting, log.cut ? [] : log.rows);
  return { ...log, rows, waiting: [], cut: false, more: log.more || log.cut || cut };
}

// Follow the changes at and below a path. If `at` is an index, show a frozen log around it. While
// `held`, new changes are buffered. `count` is called with the number of new changes.
function useChangeLog({ root, below, kinds, at }, held, count) {
  const [log, setLog] = useState(NOTHING);
  const now = useRef({});
  now.current = { held, count };
  const chosen = kinds.join();
  const asked = { root, below, kinds: chosen, limit: PAGE };

  useEffect(() => {
    const controller = new AbortController();
    let end = () => {};
    setLog(NOTHING);
    const begin = async () => {
      const { changes, ...more } = await api("events", { ...asked, before: at && at + 20 }, controller);
      setLog({ ...NOTHING, ...more, rows: changes, ready: true });
      if (at || controller.signal.aborted) return;
      let known = more.index;
      const tell = (message) => {
        known = message.index ?? known;
        now.current.count(message.count);
        setLog((log) => add(log, rowsOf(message, kinds), now.current.held));
      };
      // Fetch the sidebar data, and rows too if there is no stream.
      const look = async (limit) => {
        if (document.hidden) return;
        const question = { ...asked, limit, kinds: limit > 1 && chosen };
        const { changes, more, ...beside } = await api("events", question, controller).catch(() => ({ changes: [] }));
        if (limit > 1) tell({ ...beside, changes: changes.filter((row) => newestIndex(row) > known), count: 0 });
        setLog((log) => ({ ...log, ...beside }));
      };
      const timer = setInterval(look, 10_000, 1);
      const broken = ({ code }) => code === "too-many" && look(PAGE);
      const leave = stream({ root, below, after: known }, { changes: tell, broken });
      end = () => {
        clearInterval(timer);
        leave();
      };
    };
    begin().catch((problem) => controller.signal.aborted || setLog({ ...NOTHING, problem }));
    return () => {
      controller.abort();
      end();
    };
  }, [root, below, chosen, at]);

  useEffect(() => {
    if (!held) setLog(release);
  }, [held]);

  const asking = useRef(false);
  const older = async () => {
    if (asking.current || !log.more || !log.rows.length) return;
    asking.current = true;
    const last = log.rows.at(-1);
    try {
      // Rows of one second overlap, so the last row may not have the lowest index.
      const before = Math.min(...log.rows.map(oldestIndex));
      const { changes, more } = await api("events", { ...asked, before });
      setLog((log) => (log.rows.at(-1) === last ? { ...log, rows: [...log.rows, ...changes], more } : log));
    } catch {
      // The next scroll retries.
    } finally {
      asking.current = false;
    }
  };
  return { ...log, older };
}

// Fetch the individual changes of a folded row, newest first.
async function unfold({ root, path, from, to, count }) {
  const { changes } = await api("events", { root, below: path, from, to, limit: PAGE });
  const inner = changes.map((change) => ({ ...change, inner: true }));
  const rest = count - changes.length;
  return rest > 0 ? [...inner, { inner: true, note: `and ${format.number(rest)} more`, index: from }] : inner;
}

const ROW = 25; // pixels, --row in the style sheet

const exact = (ms) => format.when(ms).replace(/:..:..$/, (end) => `${end}.${String(ms % 1000).padStart(3, "0")}`);

const LETTERS = 200;
const short = (text) => (text.length > LETTERS ? `${text.slice(0, LETTERS)}…` : text);

const wordsOf = (line) => line.map(([, word]) => word).join("");

// Summarize a change in one line: the first differing lines, without a long common prefix.
function difference({ old, new: now }) {
  if (old == null || now == null || old === now || old.length + now.length > 20_000) return [null, short(now ?? old ?? "")];
  const lines = compareLines(...[old, now].map((text) => linesOf(text).map(wordsOf)));
  const [before, after] = ["-", "+"].map((kind) => lines.find(([of]) => of === kind)?.[1].replace(/^ +|,$/g, "") ?? "");
  let same = 0;
  while (same < before.length && before[same] === after[same]) same += 1;
  const cut = same > 24 ? same - 8 : 0;
  return [before, after].map((text) => short(cut ? `…${text.slice(cut)}` : text));
}

const differences = new WeakMap();

function Value({ row }) {
  const { old, new: now, old_size: before, new_size: size, dir } = row;
  if (dir) return html`<span class="dim">directory</span>`;
  if (now == null && size != null) return html`<span class="dim">${format.bytes(size)}</span>`;
  if (now == null && old == null) return html`<span class="dim">${before == null ? "" : format.bytes(before)}</span>`;
  if (!differences.has(row)) differences.set(row, difference(row));
  const [was, is] = differences.get(row);
  return html`${was != null && html`<span class="old">${was}</span><span class="arrow">→</span>`}${is}`;
}

const cell = (look, content, title) => html`<span role="gridcell" class=${look} title=${title}>${content}</span>`;

const cells = {
  one: (row) => [
    cell("dim", exact(row.time), format.moment(row.time)),
    cell("dim", format.number(row.index)),
    cell("act", row.action),
    cell(["deleted", "expired"].includes(row.kind) && "end", row.path, row.path),
    cell(null, html`<${Value} row=${row} />`),
    cell("dim num", format.duration(row.ttl)),
  ],
  many: ({ time, to, count, path, actions }) => [
    cell("dim mono", format.when(time), format.moment(time)),
    cell("dim mono", format.number(to)),
    cell("act", format.count(count, "event")),
    cell("mono", path),
    cell(null, `${Object.entries(actions).map(([kind, number]) => `${format.number(number)} ${kind}`).join(", ")} within a second`),
    cell(),
  ],
  note: ({ note }) => cell("note", note),
};

// Whether the change has a value for which only the size was sent.
const hasOmittedValue = ({ old, new: now, old_size: before, new_size: size }) =>
  (old == null && before != null) || (now == null && size != null);

async function complete(row) {
  const { root, path, index } = row;
  const { changes } = await api("events", { root, below: path, from: index, to: index });
  const { old, new: now, text } = changes.find((change) => change.path === path);
  Object.assign(row, { old, new: now, text });
}

function Details({ row, slots, measure }) {
  const place = useRef(null);
  useLayoutEffect(() => {
    const sizes = new ResizeObserver(() => measure(Math.ceil(place.current.offsetHeight / ROW)));
    sizes.observe(place.current);
    return () => sizes.disconnect();
  }, []);
  const { root, path, dir, old, new: now, old_size: before, new_size: size } = row;
  const sizes = [before != null && `${format.bytes(before)} before`, size != null && `${format.bytes(size)} after`];
  return html`<div role="row" style=${{ height: `${slots * ROW}px` }}>
    <div class="more" role="gridcell" ref=${place}>
      ${hasOmittedValue(row)
        ? html`<p class="dim">Not shown: ${sizes.filter(Boolean).join(", ")}.</p>`
        : !dir && html`<${Diff} old=${old} now=${now} />`}
      <p class="on"><a href=${link.keys(root, path)}>Go to this key</a></p>
    </div>
  </div>`;
}

const namesOf = (root) => ["Time", root === "v3" ? "Revision" : "Index", "Change", "Key", "Value", "TTL"];

// Render the visible rows. Row `open` is followed by its details, and row `unfolded` by its
// individual changes. `turn(row)` expands or collapses a row.
function ChangeList({ root, rows, open, unfolded, turn, more, older, ...on }) {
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

  useEffect(() => {
    if (more && last >= rows.length) older();
  }, [last, rows.length, more]);
  useLayoutEffect(() => {
    if (!current) return;
    document.getElementById("current-change")?.scrollIntoView({ block: "nearest" });
    list.current.parentElement.focus({ preventScroll: true });
  }, [current]);

  const isOpen = (row) => row === open || row === unfolded;
  const move = (step) => () =>
    setCurrent(rows[current ? Math.max(0, Math.min(rows.length - 1, rows.indexOf(current) + step)) : first]);
  const set = (wanted) => () => current && !current.note && isOpen(current) !== wanted && turn(current);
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
    const kind = row.note ? "note" : row.folded ? "many" : "one";
    return [
      html`<div
        key=${keyOf(row)}
        id=${row === current && "current-change"}
        class=${`row ${kind} ${row.inner ? "inner" : ""}`}
        role="row"
        aria-rowindex=${first + number + 2}
        aria-level=${row.inner ? 2 : 1}
        aria-expanded=${row.note ? null : String(isOpen(row))}
        onClick=${() => row.note || (setCurrent(row), turn(row))}
      >
        ${cells[kind](row)}
      </div>`,
      row === open && html`<${Details} key=${`${keyOf(row)} more`} row=${row} slots=${slots} measure=${measure} />`,
    ];
  };
  return html`<div
    class="log scroll"
    role="treegrid"
    tabindex="0"
    aria-label="Events, newest first"
    aria-rowcount=${more ? -1 : rows.length + 1}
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
const readParams = (home, { below, root = below == null ? home : "v2", kinds = "", at }) => ({
  root,
  below: below ?? topOf(root),
  kinds: kinds.split(",").filter((kind) => KINDS.includes(kind)),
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

function EventFilters({ params, roots, held, waiting, turn }) {
  const [text, setText] = useState(params.below);
  const timer = useRef(null);
  useEffect(() => setText(params.below), [params.below]);
  const show = (more) => go(address({ ...params, at: null, ...more }), { replace: true });
  const type = ({ target: { value } }) => {
    setText(value);
    clearTimeout(timer.current);
    const below = params.root === "v2" && !value.startsWith("/") ? `/${value}` : value;
    timer.current = setTimeout(() => show({ below }), 400);
  };
  const shown = params.kinds.length ? params.kinds : KINDS;
  const pick = (kind) => {
    const kinds = KINDS.filter((name) => shown.includes(name) !== (name === kind));
    show({ kinds: kinds.length === KINDS.length ? [] : kinds });
  };
  return html`<div class="sieve">
    <label class="field">
      <${Icon} name="sieve" />
      <input value=${text} aria-label="Key or prefix" autocomplete="off" spellcheck=${false} onInput=${type} />
    </label>
    ${roots.length > 1 &&
    html`<nav class="choice" aria-label="API version">
      ${roots.map((root) => {
        const here = root === params.root;
        return html`<a href=${address({ root, below: topOf(root), kinds: params.kinds })} aria-current=${here ? "true" : null}>${root}</a>`;
      })}
    </nav>`}
    <fieldset class="kinds">
      <legend class="hidden-label">Event types</legend>
      ${KINDS.map(
        (kind) => html`<label>
          <input type="checkbox" checked=${shown.includes(kind)} onChange=${() => pick(kind)} />${capital(kind)}
        </label>`,
      )}
    </fieldset>
    <button class="button" onClick=${turn}>
      <${Icon} name=${held ? "twist" : "pause"} />
      ${held ? `Resume${waiting ? `, ${format.number(waiting)} new` : ""}` : "Pause"}
    </button>
  </div>`;
}

const terminal = ({ root, below }, index) =>
  root === "v2"
    ? `kvctl --api 2 watch --recursive --forever --after-index ${index} ${quoted(below)}`
    : `etcdctl watch --prefix --rev ${index + 1} ${quoted(below)}`;

function Busiest({ root, busiest }) {
  const most = Math.max(1, ...busiest.map(({ count }) => count));
  return html`<section>
    <h2>Busiest in the last minute</h2>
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

function Aside({ params, busiest, back, index }) {
  const now = useNow(10_000);
  return html`<aside class="aside scroll" aria-label="More about events">
    ${busiest.length > 0 && html`<${Busiest} root=${params.root} busiest=${busiest} />`}
    ${back.length > 0 &&
    html`<section>
      <h2>Retained history</h2>
      <p class="dim">Busier directories retain a shorter history.</p>
      <dl class="facts">
        ${back.map(({ path, since }) => [
          html`<dt class="mono">${path}</dt>`,
          html`<dd title=${`Since ${format.moment(since)}`}>${format.duration(Math.round(Math.max(0, now - since) / 1000))}</dd>`,
        ])}
      </dl>
    </section>`}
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

function Problem({ code, message, data }) {
  const to = (below) => address({ root: "v2", below, kinds: [] });
  return html`<div class="apart" role="alert">${code === "forbidden" ? html`<${ReadablePaths} ...${data} to=${to} />` : message}</div>`;
}

function Events({ route, me, figures }) {
  const params = readParams(route.root, route.params);
  const { root, below, kinds, at } = params;
  const question = [root, below, kinds.join(), at];
  const [paused, setPaused] = useState(false);
  const [away, setAway] = useState(false);
  const [open, setOpen] = useState(null);
  const [unfolded, setUnfolded] = useState(null); // [row, its individual changes]
  const [pointed, point] = usePointerMoved();
  const scroller = () => document.querySelector(".log");
  const rate = useMemo(() => new Rate(), question);
  const held = Boolean(paused || away || open || unfolded || at);
  const log = useChangeLog(params, held || pointed, (count) => rate.add(count));

  useEffect(() => {
    if (log.rate) rate.counts = new Map(log.rate.map(([time, count]) => [time / 1000, count]));
  }, [log.rate, rate]);
  const close = () => {
    setOpen(null);
    setUnfolded(null);
  };
  useEffect(close, question);
  // Open the event from the URL, which may be inside a folded row.
  useEffect(() => {
    const isIt = ({ index }) => index === at;
    const show = (row, place) => {
      setOpen(row);
      scroller().scrollTop = (place - 4) * ROW;
    };
    const find = async () => {
      const alone = log.rows.findIndex(isIt);
      if (alone >= 0) return show(log.rows[alone], alone);
      for (const row of log.rows.filter(({ from, to }) => from <= at && at <= to)) {
        const inner = await unfold(row);
        const place = inner.findIndex(isIt);
        if (place < 0) continue;
        setUnfolded([row, inner]);
        return show(inner[place], log.rows.indexOf(row) + 1 + place);
      }
    };
    if (at) find().catch(() => {});
  }, [at, log.ready]);

  const turn = async (row) => {
    if (row.folded) return setUnfolded(row === unfolded?.[0] ? null : [row, await unfold(row)]);
    const next = row === open ? null : row;
    // Under load, the member omits values.
    if (next && hasOmittedValue(row)) await complete(row).catch(() => {});
    setOpen(next);
    // Update the URL, so that it links to this event.
    history.replaceState(null, "", address({ ...params, at: next?.index }));
  };
  const toggle = () => {
    setPaused(!held);
    if (!held) return;
    close();
    scroller().scrollTop = 0;
    go(address({ ...params, at: null }), { replace: true });
  };
  useKeys({ p: toggle });

  const rows = useMemo(() => {
    const place = log.rows.indexOf(unfolded?.[0]) + 1;
    return place ? log.rows.toSpliced(place, 0, ...unfolded[1]) : log.rows;
  }, [log.rows, unfolded]);
  const newest = log.rows.find(({ note }) => !note);
  const index = newest ? (newest.to ?? newest.index) : ((figures ?? me)[root === "v3" ? "revision" : "index"] ?? 0);
  const list = {
    root,
    rows,
    open,
    unfolded: unfolded?.[0],
    turn,
    more: log.more,
    older: log.older,
    onPointerMove: point,
    onScroll: ({ target }) => setAway(target.scrollTop > ROW),
  };
  return html`<main class="screen" id="events" aria-label="Events">
    <div class="stream">
      <h1 class="hidden-label">Events</h1>
      <${EventFilters} params=${params} roots=${me.roots} held=${held} waiting=${log.waiting.length} turn=${toggle} />
      <${RateChart} rate=${rate} />
      <${ChangeList} ...${list} />
      ${log.problem && Problem(log.problem)}
      ${log.ready && !rows.length && html`<p class="apart dim">${me.member} has no recorded changes here. New changes appear as they happen.</p>`}
    </div>
    <${Aside} ...${log} params=${params} index=${index} />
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
