// The Events screen: recent key changes, followed by live ones.

import { follow, REPLAYED } from "../../data/watch.js";
import { memberTime } from "../../lib/format.js";
import { navigate } from "../../lib/paths.js";
import { html, useEffect, useMemo, useRef, useState } from "../../lib/preact.js";
import { registerScreen } from "../../lib/screens.js";
import { useShortcuts } from "../../widgets/keyboard.js";
import { ReadablePaths } from "../../widgets/status.js";
import { address, EventFilters, readParams } from "./filters.js";
import { ChangeList, ROW } from "./list.js";
import { Aside, Rate, RateChart } from "./summary.js";

const ROWS_MAX = 5000;
const RENDER_MS = 100;
const AROUND = 20; // changes shown on each side of a linked one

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
    navigate(address({ ...params, at: null }), { replace: true });
  };
  useShortcuts({ p: toggle });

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
