// The Events screen: key changes as they happen.
//
// v2 has no History screen, so its list starts with a replay of the latest indexes.

import { useReportedPause, useReportedStatus } from "../../data/query.js";
import { storeIndex } from "../../data/session.js";
import { useWatch, V2_REPLAYED } from "../../data/watch.js";
import { format, memberTime } from "../../lib/format.js";
import { INDEX_TERMS, navigate, updateLink } from "../../lib/paths.js";
import {
  html,
  useLayoutEffect,
  useMemo,
  useRef,
  useState,
  useTimer,
} from "../../lib/preact.js";
import { Button, Icon } from "../../widgets/controls.js";
import { useShortcuts } from "../../widgets/keyboard.js";
import { Name } from "../../widgets/name.js";
import { Failure, ReadablePaths, WatchNotice } from "../../widgets/status.js";
import {
  EventFilters,
  filterLink,
  historyLink,
  readFilter,
  showsKind,
} from "./filters.js";
import { ChangeList, scrollByRows, scrollToRow } from "./list.js";
import { EventRate, EventsSidebar, RateChart } from "./summary.js";

const ROWS_MAX = 5000;
const RENDER_MS = 100;
const POINTER_REST_MS = 1500;
const LINK_CONTEXT = 20; // The indexes that are shown before a linked one.
const EARLIER_FACTOR = 5;

/** The changes that pass a filter, and notes on gaps between them. */
class EventLog {
  /** The `rows`, newest first, and their `total`, which includes dropped ones. */
  snapshot = { rows: [], total: 0 };
  /** How many of the rows are changes that happened after the log was opened. */
  liveTotal = 0;
  rate = new EventRate();
  /** When the log stopped, because more rows would push out the linked one. */
  finishedAt = null;
  openedAt = memberTime();
  /** The log has the changes after this index. */
  after;
  #unpublished = [];
  #filter;
  #openedIndex;

  constructor(filter, replayed) {
    this.#filter = filter;
    this.#openedIndex = storeIndex(filter.root);
    const linked = (filter.at ?? Infinity) - LINK_CONTEXT;
    this.after = Math.max(0, Math.min(linked, this.#openedIndex - replayed));
  }

  addChange(change) {
    const { at } = this.#filter;
    const isNew = change.index > this.#openedIndex;
    if (isNew) this.rate.countEvent();
    const count = this.snapshot.total + this.#unpublished.length;
    if (this.finishedAt) return;
    if (at && change.index > at && count >= ROWS_MAX - 1) {
      this.finishedAt = Date.now();
      this.#unpublished.push({
        index: change.index,
        note: "Resume to see later changes",
      });
    } else if (showsKind(this.#filter, change.kind)) {
      if (isNew) this.liveTotal += 1;
      this.#unpublished.push({ ...change, time: isNew ? memberTime() : null });
    }
  }

  addGap(index) {
    const note =
      index > this.#openedIndex
        ? "Changes may have been missed here"
        : "The member has discarded earlier changes";
    this.#unpublished.push({ index, note });
  }

  /** Replace the snapshot with one that has all rows so far, and return it. */
  publish() {
    const added = this.#unpublished.splice(0).reverse();
    const rows = [...added, ...this.snapshot.rows].sort((a, b) => b.index - a.index);
    this.snapshot = {
      rows: rows.slice(0, ROWS_MAX),
      total: this.snapshot.total + added.length,
    };
    return this.snapshot;
  }
}

/** Fill an EventLog from a watch that starts `replayed` indexes ago: `{log, watch}`. */
function useEventLog(filter, replayed) {
  const { root, below, isPartial, isExact } = filter;
  const log = useMemo(
    () => new EventLog(filter, replayed),
    [filterLink(filter), replayed],
  );
  const [, rerender] = useState();
  const renderTimer = useTimer(() => rerender(log.publish()), RENDER_MS);
  const target = !log.finishedAt && {
    root,
    path: below,
    recursive: !isExact,
    isPartial,
    withPrevious: true,
    after: log.after,
    onChanges(changes) {
      for (const change of changes) log.addChange(change);
      renderTimer.start();
    },
    onMissed(index) {
      log.addGap(index);
      renderTimer.start();
    },
  };
  const watch = useWatch(target, log);
  useReportedStatus(
    log.finishedAt ? { state: "paused", currentAt: log.finishedAt } : watch,
  );
  return { log, watch };
}

/** Return the snapshot to show. While frozen, only a new or an empty list changes. */
function useFrozenSnapshot(log, isFrozen) {
  const shown = useMemo(() => ({ snapshot: log.snapshot }), [log]);
  if (!isFrozen || !shown.snapshot.total) shown.snapshot = log.snapshot;
  return shown.snapshot;
}

/** Return whether the pointer has just moved, and the listener that detects that. */
function usePointerActivity() {
  const [isMoving, setMoving] = useState(false);
  const restTimer = useTimer(() => setMoving(false), POINTER_REST_MS);
  const onPointerMove = () => {
    setMoving(true);
    restTimer.restart();
  };
  return [isMoving, onPointerMove];
}

/** Expand the row that the URL links to, and keep it in place as newer ones arrive. */
function useLinkedRow({ log, filter, rows, scrollerRef, expanded }, setExpanded) {
  const position = rows.findIndex(({ index, note }) => index === filter.at && !note);
  const previous = useRef(position);
  useLayoutEffect(() => {
    setExpanded(rows[position] ?? null);
    previous.current = position;
  }, [log, position >= 0]);
  useLayoutEffect(() => {
    scrollByRows(scrollerRef.current, position - previous.current);
    previous.current = position;
  }, [position]);
  // The details of the last rows can be scrolled into view only once they are rendered.
  const isExpanded = expanded === rows[position];
  useLayoutEffect(() => {
    if (isExpanded) scrollToRow(scrollerRef.current, position);
  }, [isExpanded]);
}

/**
 * Hold the rows still while the user reads them. `list` has the props of ChangeList.
 */
function usePausableList(log, filter) {
  const scrollerRef = useRef(null);
  const [isPausedByUser, setPausedByUser] = useState(false);
  const [isScrolled, setScrolled] = useState(false);
  const [expanded, setExpanded] = useState(null);
  const [isPointerMoving, onPointerMove] = usePointerActivity();
  const isPaused = Boolean(isPausedByUser || isScrolled || expanded || filter.at);
  const { rows, total } = useFrozenSnapshot(
    log,
    (isPaused || isPointerMoving) && !filter.at,
  );

  useLinkedRow({ log, filter, rows, scrollerRef, expanded }, setExpanded);

  const onToggle = (row) => {
    const next = row === expanded ? null : row;
    setExpanded(next);
    // The URL links to a v2 event, without a navigation that would restart the watch.
    if (filter.root === "v2") updateLink(filterLink({ ...filter, at: next?.index }));
  };
  const pause = () => setPausedByUser(true);
  const resume = () => {
    setPausedByUser(false);
    setExpanded(null);
    scrollToRow(scrollerRef.current, 0);
    navigate(filterLink({ ...filter, at: null }), { replace: true });
  };
  const list = {
    scrollerRef,
    rows,
    expanded,
    onToggle,
    onPointerMove,
    onScrolled: setScrolled,
  };
  // A list with a linked row grows, but above the rows that are in view.
  const unseen = filter.at ? log.liveTotal : log.snapshot.total - total;
  useReportedPause(isPaused && unseen > 0);
  return { list, total, isPaused, unseen, pause, resume };
}

function PauseButton({ isPaused, unseen, pause, resume }) {
  const toggle = isPaused ? resume : pause;
  useShortcuts({ p: toggle });
  const resumeText = unseen ? `Resume, ${format.number(unseen)} new` : "Resume";
  return html`
    <${Button} onClick=${toggle}>
      <${Icon} name=${isPaused ? "twist" : "pause"} />${isPaused ? resumeText : "Pause"}
    <//>`;
}

function WatchStatus({ filter, log, watch }) {
  const { root } = filter;
  if (watch.error?.code === "forbidden") {
    const linkTo = (below) => filterLink({ root, below });
    return html`
      <div class="apart" role="alert">
        <${ReadablePaths} root=${root} linkTo=${linkTo} />
      </div>`;
  }
  if (watch.error) return html`<${Failure} feeds=${[watch]} />`;
  if (watch.state !== "live" && !log.finishedAt) {
    return html`<${WatchNotice} watch=${watch} />`;
  }
  if (filter.kinds?.length === 0) {
    return html`<p class="apart dim">No event type is selected.</p>`;
  }
  if (log.snapshot.total) return null;
  const name = html`<span class="mono"><${Name} text=${filter.below} /></span>`;
  const place = filter.below && html` ${filter.isExact ? "of" : "under"} ${name}`;
  return html`<p class="apart dim">Waiting for changes${place}.</p>`;
}

/** Where the list starts, what it has dropped, and the way to earlier changes. */
function LogExtent({ filter, log, total, onLoadEarlier }) {
  const { root } = filter;
  const start = `${INDEX_TERMS[root]} ${format.number(log.after + 1)}`;
  const dropped = html`
    <b>
      Only the newest ${format.number(ROWS_MAX)} of ${format.number(total)} events
      ${" "}are kept.
    </b>`;
  const historyButton = html`
    <a class="button" href=${historyLink(filter)}>Earlier changes in History</a>`;
  const loadButton = html`
    <${Button} disabled=${!onLoadEarlier} onClick=${onLoadEarlier}>Load earlier<//>`;
  return html`
    <div class="extent">
      <p>
        Watching since ${format.moment(log.openedAt)}, from ${start}.
        ${" "}${total > ROWS_MAX && dropped}
      </p>
      ${root === "v3" ? historyButton : loadButton}
    </div>`;
}

function Events({ route, me }) {
  const filter = readFilter(route);
  const [replayed, setReplayed] = useState(V2_REPLAYED);
  const { log, watch } = useEventLog(filter, filter.root === "v2" ? replayed : 0);
  const { list, total, ...pausing } = usePausableList(log, filter);
  const hasEarlier =
    !filter.at &&
    replayed < storeIndex(filter.root) &&
    list.rows.length < ROWS_MAX &&
    !list.rows.at(-1)?.note;
  const loadEarlier = () => {
    pausing.resume();
    setReplayed(replayed * EARLIER_FACTOR);
  };
  return html`
    <main class="screen" id="events" aria-label="Events">
      <div class="stream">
        <h1 class="hidden-label">Events</h1>
        <div class="sieve">
          <${EventFilters} filter=${filter} roots=${me.roots} />
          <${PauseButton} ...${pausing} />
        </div>
        <${RateChart} rate=${log.rate} isLive=${watch.state === "live"} />
        <${ChangeList} filter=${filter} ...${list} />
        <${WatchStatus} filter=${filter} log=${log} watch=${watch} />
        <${LogExtent}
          filter=${filter}
          log=${log}
          total=${total}
          onLoadEarlier=${hasEarlier && loadEarlier}
        />
      </div>
      <${EventsSidebar} filter=${filter} rows=${list.rows} />
    </main>`;
}

/** The Screen for "#/events". */
export const eventsScreen = {
  name: "events",
  title: "Events",
  hotkey: "e",
  component: Events,
  keys: [
    ["j k", "next and previous event"],
    ["→ ←", "expand or collapse"],
    ["p", "pause or resume"],
  ],
};
