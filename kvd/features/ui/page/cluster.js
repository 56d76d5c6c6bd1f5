// The Cluster screen: the health summary, state histories, charts and members.
import {
  api,
  format,
  go,
  html,
  link,
  memberTime,
  registerScreen,
  useEffect,
  useKeys,
  useMemo,
  useState,
} from "./shell.js";
import { Waiting } from "./keys.js";

const MINUTE = 60_000;
const HOUR = 60 * MINUTE;
const LENGTHS = [
  ["10min", "10 min", 10 * MINUTE],
  ["1h", "1 hour", HOUR],
  ["6h", "6 hours", 6 * HOUR],
  ["1d", "1 day", 24 * HOUR],
];
const DEFAULT_RANGE = "1h";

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

// Parse a time from the URL: "2026-12-20T19:35:00Z", or "19:35" for the latest such time.
function readTime(text, now) {
  if (!/^\d?\d:\d\d/.test(text ?? "")) return Date.parse(text ?? "") || null;
  const [hour, minutes, seconds = 0] = text.split(":").map(Number);
  const time = new Date(now).setHours(hour, minutes, seconds, 0);
  return time > now ? time - 24 * HOUR : time;
}

// Parse the time range from the URL: {last} or {from, to}.
function readRange({ last, from, to }, now = memberTime()) {
  const begin = readTime(from, now);
  if (begin)
    return { from: begin, to: Math.max(begin + 10_000, readTime(to, now) ?? now) };
  return { last: LENGTHS.some(([name]) => name === last) ? last : DEFAULT_RANGE };
}

// Poll the cluster endpoint for a time range: {cluster, problem}.
function useCluster(params, health) {
  const [answer, setAnswer] = useState({});
  const key = `${params.last} ${params.from} ${params.to}`;
  useEffect(() => {
    const controller = new AbortController();
    const { last, ...range } = readRange(params);
    const length = last
      ? LENGTHS.find(([name]) => name === last)[2]
      : range.to - range.from;
    let timer;
    let since = 0;
    const ask = async () => {
      clearTimeout(timer);
      const asked = last ? { from: Math.max(since, memberTime() - length) } : range;
      try {
        const cluster = await api("cluster", asked, { signal: controller.signal });
        // Show a new cluster from its start time.
        const known = cluster.state_histories.flatMap(({ spans }) =>
          spans.filter(({ state }) => state !== "unknown"),
        );
        const first = Math.min(cluster.to - MINUTE, ...known.map((span) => span.from));
        if (last && !since && first > cluster.from) {
          since = first;
          return ask();
        }
        setAnswer({ cluster, live: Boolean(last) });
      } catch (problem) {
        if (controller.signal.aborted) return;
        setAnswer((before) => ({ ...before, problem }));
      }
      // Polling sooner would move the chart by less than a pixel.
      if (!document.hidden)
        timer = setTimeout(ask, Math.min(30_000, Math.max(2000, length / 360)));
    };
    const look = () => document.hidden || ask();
    document.addEventListener("visibilitychange", look);
    ask();
    return () => {
      controller.abort();
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", look);
    };
  }, [key, health]);
  return answer;
}

const two = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 2 });
const milliseconds = (value) =>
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

// Format as "19:41", with the date if it is not today.
const minute = (ms) => format.moment(ms).replace(/:\d\d$/, "");

// Link to a time range, in UTC so that it can be shared.
function stretch(from, to) {
  const stamp = (ms) => new Date(ms).toISOString().replace(/\.\d+/, "");
  return `${link.cluster()}?from=${stamp(from)}&to=${stamp(to)}`;
}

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

// `words`: the number of non-numeric columns.
export function Table({ label, words, names, rows }) {
  const look = (at) => at >= words && "num";
  return html`<div class="wide-table scroll" tabindex="0" role="region" aria-label=${label}>
    <table class="table">
      <thead><tr>${names.map((name, at) => html`<th class=${look(at)}>${name}</th>`)}</tr></thead>
      <tbody>${rows.map((row) => html`<tr>${row.map((cell, at) => html`<td class=${look(at)} data-name=${typeof names[at] === "string" ? names[at] : null}>${cell}</td>`)}</tr>`)}</tbody>
    </table>
  </div>`;
}

const ROWS = 12;

// Show chart data as a table: the mean for rates, and the maximum for other metrics.
function Numbers({ series }) {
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
function Charts({ cluster, live }) {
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

function HealthSummary({ cluster: { health, leader }, params }) {
  const { last } = readRange(params);
  const lead =
    leader?.since &&
    `${leader.name} has been the leader since ${minute(leader.since)} (term ${leader.term}).`;
  return html`<header class="headline">
    <div aria-live="polite">
      <h1 class=${health.state}>${health.title}</h1>
      <p>${[health.advice, lead].filter(Boolean).join(" ")}</p>
    </div>
    <nav class="choice" aria-label="Time range">
      ${LENGTHS.map(
        ([name, title]) =>
          html`<a href=${lengthLink(name)} aria-current=${name === last ? "true" : null}>${title}</a>`,
      )}
    </nav>
  </header>`;
}

const lengthLink = (name) => link.cluster(name === DEFAULT_RANGE ? {} : { last: name });

const STATES = {
  unreachable: ["unreachable", "gone"],
  leader: ["leader", "lead"],
  follower: ["follower", ""],
  learner: ["learner", ""],
  starting: ["starting", ""],
  leaderless: ["no leader", ""],
};

function State({ state, since, catching_up: catching, leader }) {
  const [word, look] = STATES[
    state === "follower" && !leader ? "leaderless" : state
  ] ?? [state, ""];
  const title = since ? `Since ${format.moment(since)}` : null;
  return html`<span class=${`tag ${look}`} title=${title}>${word}</span>
    ${catching && html` <span class="dim">${format.number(catching.done)} of ${format.number(catching.of)} entries</span>`}`;
}

const time = (value) => (value == null ? "" : milliseconds(value).join(" "));

const COLUMNS = [
  ["Version", ({ version }) => version],
  ["Applied", ({ applied }) => format.number(applied)],
  ["Lag", ({ lag }) => format.number(lag)],
  ["fsync", ({ fsync_ms: fsync }) => time(fsync)],
  ["Round trip", ({ round_trip_ms: trip }) => time(trip)],
  ["Watches", ({ watches }) => format.number(watches)],
  ["Memory", ({ memory }) => format.bytes(memory)],
  ["Disk free", ({ disk_free: free }) => format.bytes(free)],
  ["Uptime", ({ uptime }) => format.duration(uptime)],
];

function Members({ members, leader }) {
  const rows = members.map((member) => [
    html`<b>${member.name}</b> <span class="dim mono">${member.address}</span>`,
    html`<${State} ...${member} leader=${leader} />`,
    ...COLUMNS.map(([, text]) => text(member)),
  ]);
  const names = ["Member", "State", ...COLUMNS.map(([name]) => name)];
  return html`<${Table} label="Members" words=${2} names=${names} rows=${rows} />`;
}

const ClusterEvent = ({ time, text }) => html`<li>
  <a href=${stretch(time - 5 * MINUTE, time + 5 * MINUTE)} title="Zoom to this time"><time>${format.when(time)}</time></a>
  <span>${text}</span>
</li>`;

// Writes fail when the v3 store reaches its quota. A negative quota means no limit.
const StoreSize = ({ size, quota }) =>
  quota > 0
    ? html`${format.bytes(size)} of ${format.bytes(quota)}
        <meter aria-label="Quota used" value=${size / quota} low="0.8" high="0.95" optimum="0" />`
    : format.bytes(size);

function Aside({ cluster: { health, findings, events, cluster } }) {
  const facts = [
    ["ID", html`<span class="mono">${cluster.id}</span>`],
    ["Keys", format.number(cluster.keys)],
    ["v2 index", format.number(cluster.index)],
    ["v3 revision", format.number(cluster.revision)],
    [
      "Last backup",
      cluster.backup &&
        (cluster.backup.last ? format.when(cluster.backup.last) : "none yet"),
    ],
    ["Backup lag", cluster.backup && `${Math.round(cluster.backup.lag / 1000)} s`],
    ["v3 store", html`<${StoreSize} ...${cluster} />`],
    ["Version", `kvd ${cluster.version}, etcd ${cluster.etcd_version}`],
  ];
  const fact = ([name, value]) =>
    value && [html`<dt>${name}</dt>`, html`<dd>${value}</dd>`];
  return html`<aside class="aside scroll" aria-label="Warnings and cluster events">
    ${
      findings.length > 0 &&
      html`<section>
      <h2>${health.state === "critical" ? "Recommended actions" : "Warnings"}</h2>
      <ul class="advice">
        ${findings.map(({ level, title, text }) => html`<li class=${level === "problem" ? "bad" : ""}><b>${title}</b>${text}</li>`)}
      </ul>
    </section>`
    }
    <section>
      <h2>Cluster events</h2>
      ${
        events.length > 0
          ? html`<ol class="cluster-events">${events.map((event) => html`<${ClusterEvent} ...${event} />`)}</ol>`
          : html`<p class="dim">No events in this time range.</p>`
      }
    </section>
    <section>
      <h2>Cluster</h2>
      <dl class="facts">${facts.map(fact)}</dl>
    </section>
  </aside>`;
}

function Cluster({ route, status }) {
  const { cluster, live, problem } = useCluster(route.params, status?.health?.title);
  useKeys(
    Object.fromEntries(
      LENGTHS.map(([name], at) => [String(at + 1), () => go(lengthLink(name))]),
    ),
  );
  return html`<main class="screen" id="cluster" aria-label="Cluster">
    <div class="now scroll">
      ${
        cluster && [
          html`<${HealthSummary} cluster=${cluster} params=${route.params} />`,
          html`<${Charts} cluster=${cluster} live=${live} />`,
          html`<${Members} ...${cluster} />`,
          html`<${Numbers} series=${cluster.series} />`,
        ]
      }
      ${!cluster && problem && html`<p role="alert">${problem.message}</p>`}
      ${!cluster && !problem && html`<${Waiting} />`}
    </div>
    ${cluster && html`<${Aside} cluster=${cluster} />`}
  </main>`;
}

const keys = LENGTHS.map(([, title], at) => [String(at + 1), `show ${title}`]);
registerScreen({
  name: "cluster",
  title: "Cluster",
  hotkey: "c",
  component: Cluster,
  keys,
});
