import { format } from "../../lib/format.js";
import { go } from "../../lib/paths.js";
import { html, useMemo, useState } from "../../lib/preact.js";
import { Table } from "../../widgets/table.js";
import { MINUTE, minute, stretch } from "./time-range.js";

const WIDTH = 1000;
const HEIGHT = 60;
const DRAG_PX = 4;

// Return SVG paths for the known parts of a series: [stroke, fill].
function paths(times, values, from, to, top) {
  const x = (time) => (((time - from) / (to - from)) * WIDTH).toFixed(1);
  const runs = [];
  let run = null;
  values.forEach((value, at) => {
    if (value == null) run = null;
    else {
      if (!run) runs.push((run = []));
      run.push(`${x(times[at])},${(HEIGHT * (1 - value / top)).toFixed(1)}`);
    }
  });
  // Give an isolated value a visible width.
  const lines = runs.map((points) => `M${points.join(" ")}h3`);
  const under = (line) => `${line}V${HEIGHT}H${parseFloat(line.slice(1))}Z`;
  return [lines.join(""), lines.map(under).join("")];
}

// values: the series, null where unknown. top: the minimum of the y axis's top. at: the index under
// the cursor, or null; `point` is called when it changes. `choose(from, to)` is called after a
// drag.
function Line({ times, values, from, to, top, at, point, choose }) {
  const [drag, setDrag] = useState(null);
  const highest = useMemo(
    () => values.reduce((most, value) => Math.max(most, value ?? 0), top),
    [values, top],
  );
  const [stroke, fill] = useMemo(
    () => paths(times, values, from, to, highest),
    [times, values, from, to, highest],
  );
  const part = (event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    return Math.min(1, Math.max(0, (event.clientX - left) / width));
  };
  const move = (event) => {
    const time = from + part(event) * (to - from);
    const next = times.findIndex((other) => other >= time);
    const near =
      next > 0 && time - times[next - 1] < times[next] - time ? next - 1 : next;
    point?.(near < 0 ? times.length - 1 : near);
    if (drag) setDrag([drag[0], part(event)]);
  };
  const drop = (event) => {
    const [left, right] = (drag ?? [0, 0]).toSorted((a, b) => a - b);
    setDrag(null);
    if ((right - left) * event.currentTarget.clientWidth < DRAG_PX) return;
    choose?.(...[left, right].map((share) => Math.round(from + share * (to - from))));
  };
  const value = at == null ? null : values[at];
  return html`<div
    class="line"
    onPointerMove=${move}
    onPointerLeave=${() => (point?.(null), setDrag(null))}
    onPointerDown=${(event) => setDrag([part(event), part(event)])}
    onPointerUp=${drop}
  >
    <svg viewBox=${`0 0 ${WIDTH} ${HEIGHT}`} preserveAspectRatio="none" aria-hidden="true">
      <path class="fill" d=${fill} /><path class="stroke" d=${stroke} />
    </svg>
    ${drag && html`<i class="chosen" style=${{ left: percent(Math.min(...drag)), width: percent(Math.abs(drag[0] - drag[1])) }} />`}
    ${value != null && html`<i class="dot" style=${{ left: percent((times[at] - from) / (to - from)), top: percent(1 - value / highest) }} />`}
  </div>`;
}

const two = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 2 });
export const milliseconds = (value) =>
  value < 1000 ? [two.format(value), "ms"] : [two.format(value / 1000), "s"];
const perSecond = (value) => [
  value < 10 ? two.format(value) : format.number(value),
  "per second",
];

// One entry per chart. `minScale` is the minimum scale, so that small values look small. Heights are
// square roots, so that other values stay visible next to a peak.
const CHARTS = [
  {
    name: "requests",
    title: "Requests",
    of: "all members",
    minScale: 10,
    linear: true,
    text: perSecond,
  },
  {
    name: "request_ms",
    title: "Request latency",
    of: "mean, slowest member",
    minScale: 100,
    text: milliseconds,
  },
  {
    name: "writes",
    title: "Writes",
    of: "all members",
    minScale: 10,
    linear: true,
    text: perSecond,
  },
  {
    name: "fsync_ms",
    title: "fsync latency",
    of: "slowest member",
    minScale: 100,
    text: milliseconds,
  },
  {
    name: "lag",
    title: "Replication lag",
    of: "slowest follower",
    minScale: 100,
    text: (value) => [
      format.number(value),
      Math.round(value) === 1 ? "entry" : "entries",
    ],
  },
  {
    name: "loop_ms",
    title: "Event loop lag",
    of: "slowest member",
    minScale: 100,
    text: milliseconds,
  },
];

const STEPS = [1 / 6, 0.5, 1, 2, 5, 10, 15, 30, 60, 120, 180, 240, 360, 720, 1440].map(
  (minutes) => minutes * MINUTE,
);

const percent = (part) => `${(Math.min(1, Math.max(0, part)) * 100).toFixed(3)}%`;

// Describe a state history: "leader in term 6 from 19:25 to 19:41, follower from 19:41 to 20:25".
const describeStates = (spans) =>
  spans
    .slice(-6)
    .map(({ from, to, state, term }) => {
      const words = state === "leader" ? `leader in term ${term}` : state;
      return `${words} from ${minute(from)} to ${minute(to)}`;
    })
    .join(", ");

function StateHistory({ name, spans, part }) {
  const look = { leader: "lead", unreachable: "gone", unknown: "unknown" };
  return html`<div class="plot">
    <span><b>${name}</b></span>
    <div class="state-history" role="img" aria-label=${`${name} ${describeStates(spans)}`}>
      ${spans.map(({ from, to, state, term }) => {
        const place = {
          left: percent(part(from)),
          width: percent(part(to) - Math.max(0, part(from))),
        };
        const wide = part(to) - Math.max(0, part(from)) > 0.05;
        return [
          html`<i class=${look[state] ?? ""} style=${place} />`,
          state === "leader" &&
            wide &&
            html`<em style=${place}>leader, term ${term}</em>`,
        ];
      })}
    </div>
    <span />
  </div>`;
}

// The times of leader changes and outages, which are drawn as lines through all charts.
function transitionTimes(histories, from, to) {
  const starts = histories
    .flatMap(({ spans }) =>
      spans.filter(({ state }) => state === "leader" || state === "unreachable"),
    )
    .map((span) => span.from)
    .filter((time) => time > from && time < to)
    .sort((a, b) => a - b);
  return starts
    .filter((time, at) => !at || time - starts[at - 1] > (to - from) / 100)
    .slice(-8);
}

// The latest known value; the newest samples may be missing.
const last = (values) => values.slice(-3).findLast((value) => value != null);

function describeChart({ title, of, text }, values, peak) {
  const now = last(values);
  const end = now == null ? "unknown" : text(now).join(" ");
  const highest = Math.max(...values.map((value) => value ?? 0));
  const who = peak?.member ? ` on ${peak.member} at ${format.clock(peak.time)}` : "";
  return `${title}, ${of}: latest ${end}, peak ${text(highest).join(" ")}${who}.`;
}

// Label a chart's peak with the member that caused it.
function Peak({ chart, peak, part }) {
  const at = peak ? part(peak.time) : -1;
  if (at < 0 || at > 1 || peak.value < chart.minScale / 2) return null;
  const place =
    at < 0.7
      ? { left: `calc(${percent(at)} + 6px)` }
      : { right: `calc(${percent(1 - at)} + 6px)` };
  return html`<em style=${place}>${peak.member}, ${chart.text(peak.value).join(" ")}</em>`;
}

function Chart({ chart, series, part, critical, at, ...line }) {
  const values = series[chart.name];
  const height = chart.linear ? (value) => value : Math.sqrt;
  const heights = useMemo(
    () => values.map((value) => (value == null ? null : height(value))),
    [values],
  );
  const value = at == null ? last(values) : values[at];
  const [number, unit] = value == null ? ["", ""] : chart.text(value);
  const stopped =
    critical &&
    at == null &&
    value === 0 &&
    series.times[values.findLastIndex((other) => other > 0) + 1];
  return html`<div class="plot">
    <span>${chart.title}<small>${chart.of}</small></span>
    <figure class="chart" role="img" aria-label=${describeChart(chart, values, series.peaks[chart.name])}>
      <${Line} times=${series.times} values=${heights} top=${height(chart.minScale)} at=${at} ...${line} />
      <${Peak} chart=${chart} peak=${series.peaks[chart.name]} part=${part} />
    </figure>
    <span><b>${number}</b><small>${stopped ? `since ${minute(stopped)}` : unit}</small></span>
  </div>`;
}

// At most eight round times for the axis, in the browser's time zone.
function ticks(from, to) {
  const step = STEPS.find((size) => (to - from) / size <= 8) ?? 2 * STEPS.at(-1);
  const zone = new Date(from).getTimezoneOffset() * MINUTE;
  const first = Math.ceil((from - zone) / step) * step + zone;
  const times = [];
  for (let time = first; time < to; time += step) times.push(time);
  return times.map((time) => [
    time,
    step < MINUTE ? format.clock(time) : format.clock(time).slice(0, 5),
  ]);
}

function Axis({ from, to, live, part }) {
  const free = ([time]) => part(time) > 0.02 && part(time) < (live ? 0.93 : 0.98);
  return html`<div class="plot axis" aria-hidden="true">
    <span />
    <span>
      ${ticks(from, to)
        .filter(free)
        .map(
          ([time, text]) =>
            html`<span style=${{ left: percent(part(time)) }}>${text}</span>`,
        )}
      ${live && html`<span class="end">now</span>`}
    </span>
    <span />
  </div>`;
}

const ROWS = 12;

// Show chart data as a table: the mean for rates, and the maximum for other metrics.
export function Numbers({ series }) {
  const size = Math.max(1, Math.ceil(series.times.length / ROWS));
  const cell = ({ name, linear, text }, at) => {
    const known = series[name].slice(at, at + size).filter((value) => value != null);
    if (!known.length) return "";
    return text(
      linear
        ? known.reduce((sum, value) => sum + value, 0) / known.length
        : Math.max(...known),
    ).join(" ");
  };
  const rows = series.times.flatMap((time, at) =>
    at % size ? [] : [[minute(time), ...CHARTS.map((chart) => cell(chart, at))]],
  );
  const known = rows.filter(([, ...cells]) => cells.some(Boolean));
  const names = [
    "From",
    ...CHARTS.map(({ title, of }) => [title, html`<small>${of}</small>`]),
  ];
  return html`<details class="numbers">
    <summary>Show chart data as a table</summary>
    <${Table} label="Metrics over time" words=${1} names=${names} rows=${known} />
  </details>`;
}

// `cluster` is the endpoint's response. `live` is true if the range ends now.
export function Charts({ cluster, live }) {
  const { from, to, state_histories: histories, series, health } = cluster;
  const [at, point] = useState(null);
  const part = (time) => (time - from) / (to - from);
  const choose = (...range) => go(stretch(...range));
  const shared = {
    at,
    point,
    choose,
    from,
    to,
    part,
    series,
    critical: health.state === "critical",
  };
  const cursor = at == null ? null : series.times[at];
  const known = ({ name }) => series[name].some((value) => value != null);
  return html`<div class="plots">
      ${histories.map((member) => html`<${StateHistory} key=${member.id} ...${member} part=${part} />`)}
      ${CHARTS.filter(known).map((chart) => html`<${Chart} key=${chart.name} chart=${chart} ...${shared} />`)}
      <${Axis} from=${from} to=${to} live=${live} part=${part} />
      <div class="cross" aria-hidden="true">
        ${transitionTimes(histories, from, to).map((time) => html`<i style=${{ left: percent(part(time)) }} />`)}
        ${cursor && html`<i class="at" style=${{ left: percent(part(cursor)) }}><span>${format.clock(cursor)}</span></i>`}
      </div>
    </div>`;
}
