// The chart of each metric, and the same data as a table.

import { clamp, format } from "../../lib/format.js";
import { navigate } from "../../lib/paths.js";
import { html, useMemo, useState } from "../../lib/preact.js";
import { Table } from "../../widgets/table.js";
import { fixedRangeLink } from "./time-range.js";

const WIDTH = 1000;
const HEIGHT = 60;
const DRAG_PX_MIN = 4;
const TABLE_ROWS = 12;

const twoDigits = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 2 });

/** Format milliseconds as [number, unit]. */
export const milliseconds = (ms) =>
  ms < 1000 ? [twoDigits.format(ms), "ms"] : [twoDigits.format(ms / 1000), "s"];
const perSecond = (rate) => [
  rate < 10 ? twoDigits.format(rate) : format.number(rate),
  "per second",
];
const logEntries = (count) => [
  format.number(count),
  Math.round(count) === 1 ? "entry" : "entries",
];

const isKnown = (value) => value != null;
const mean = (values) => values.reduce((sum, value) => sum + value, 0) / values.length;
const maximum = (values) => Math.max(0, ...values.filter(isKnown));

// A y axis reaches at least `scaleMin`, so that small values look small. Delays are
// drawn as square roots, so that ordinary values stay visible next to a peak.
const RATE = {
  scaleMin: 10,
  heightOf: (value) => value,
  summarize: mean,
  withUnit: perSecond,
};
const DELAY = {
  scaleMin: 100,
  heightOf: Math.sqrt,
  summarize: maximum,
  withUnit: milliseconds,
};

/** The metrics that have charts. `name` is that of the member's series. */
export const METRICS = [
  { ...RATE, name: "requests", title: "Requests", scope: "reachable members" },
  {
    ...DELAY,
    name: "request_ms",
    title: "Request latency",
    scope: "mean, slowest member",
  },
  { ...RATE, name: "writes", title: "Writes", scope: "reachable members" },
  { ...DELAY, name: "fsync_ms", title: "fsync latency", scope: "slowest member" },
  {
    ...DELAY,
    name: "lag",
    title: "Replication lag",
    scope: "slowest follower",
    withUnit: logEntries,
  },
  { ...DELAY, name: "loop_ms", title: "Event loop lag", scope: "slowest member" },
];

const formatValue = (metric, value) => metric.withUnit(value).join(" ");

// The newest samples may still be missing.
const latestValue = (values) => values.slice(-3).findLast(isKnown);

/**
 * Return each sample's `{x, y}` as fractions of the chart, or null if it is unknown.
 */
function plotPoints({ name, scaleMin, heightOf }, series, scale) {
  const top = heightOf(Math.max(scaleMin, maximum(series[name])));
  return series[name].map((value, sample) => {
    if (!isKnown(value)) return null;
    return { x: scale.fractionOf(series.times[sample]), y: 1 - heightOf(value) / top };
  });
}

/** Return the SVG paths of a line with gaps, and of the area below it. */
function svgPaths(points) {
  const runs = [];
  for (const [sample, point] of points.entries()) {
    if (!point) continue;
    if (!points[sample - 1]) runs.push([]);
    runs.at(-1).push([(point.x * WIDTH).toFixed(1), (point.y * HEIGHT).toFixed(1)]);
  }
  // "h3" gives an isolated value a visible width.
  const line = (run) => `M${run.join(" ")}h3`;
  const area = (run) => `${line(run)}V${HEIGHT}H${run[0][0]}Z`;
  return { stroke: runs.map(line).join(""), fill: runs.map(area).join("") };
}

function pointerFraction(event) {
  const { left, width } = event.currentTarget.getBoundingClientRect();
  return clamp((event.clientX - left) / width, 0, 1);
}

function Selection({ start, end }) {
  const left = format.percent(Math.min(start, end));
  const width = format.percent(Math.abs(end - start));
  return html`<i class="chosen" style=${{ left, width }} />`;
}

const Dot = ({ x, y }) => html`
  <i class="dot" style=${{ left: format.percent(x), top: format.percent(y) }} />`;

/** A metric's line. Dragging across it zooms to the selected time range. */
function Line({ metric, series, scale, hoveredSample, onHover }) {
  const [drag, setDrag] = useState(null);
  const points = useMemo(
    () => plotPoints(metric, series, scale),
    [metric, series, scale],
  );
  const { stroke, fill } = useMemo(() => svgPaths(points), [points]);
  const listeners = {
    onPointerDown(event) {
      setDrag({ start: pointerFraction(event), end: pointerFraction(event) });
    },
    onPointerMove(event) {
      onHover(scale.timeAt(pointerFraction(event)));
      if (drag) setDrag({ ...drag, end: pointerFraction(event) });
    },
    onPointerUp(event) {
      if (!drag) return;
      setDrag(null);
      const left = Math.min(drag.start, drag.end);
      const right = Math.max(drag.start, drag.end);
      if ((right - left) * event.currentTarget.clientWidth < DRAG_PX_MIN) return;
      navigate(fixedRangeLink(scale.timeAt(left), scale.timeAt(right)));
    },
    onPointerLeave() {
      onHover(null);
      setDrag(null);
    },
  };
  return html`
    <div class="line" ...${listeners}>
      <svg
        viewBox="0 0 ${WIDTH} ${HEIGHT}"
        preserveAspectRatio="none"
        aria-hidden="true"
      >
        <path class="fill" d=${fill} />
        <path class="stroke" d=${stroke} />
      </svg>
      ${drag && html`<${Selection} ...${drag} />`}
      ${points[hoveredSample] && html`<${Dot} ...${points[hoveredSample]} />`}
    </div>`;
}

/** A label that names the member that caused a notable peak. */
function Peak({ metric, peak, scale }) {
  const x = scale.fractionOf(peak.time);
  if (x < 0 || x > 1 || peak.value < metric.scaleMin / 2) return null;
  const beside = (fraction) => `calc(${format.percent(fraction)} + 6px)`;
  const style = x < 0.7 ? { left: beside(x) } : { right: beside(1 - x) };
  return html`
    <em style=${style}>${peak.member}, ${formatValue(metric, peak.value)}</em>`;
}

function describeChart(metric, values, peak) {
  const value = latestValue(values);
  const latest = isKnown(value) ? formatValue(metric, value) : "unknown";
  const highest = formatValue(metric, maximum(values));
  const where = peak?.member ? ` on ${peak.member} at ${format.clock(peak.time)}` : "";
  return `${metric.title}, ${metric.scope}: latest ${latest}, peak ${highest}${where}.`;
}

/** The hovered or the latest value. In an outage, a zero says when it started. */
function Reading({ metric, series, hoveredSample, isOutage }) {
  const values = series[metric.name];
  const value = hoveredSample === null ? latestValue(values) : values[hoveredSample];
  const [number, unit] = isKnown(value) ? metric.withUnit(value) : [];
  const hasStopped = isOutage && hoveredSample === null && value === 0;
  const stoppedAt = series.times[values.findLastIndex((earlier) => earlier > 0) + 1];
  return html`
    <span>
      <b>${number}</b>
      <small>${hasStopped ? `since ${format.minute(stoppedAt)}` : unit}</small>
    </span>`;
}

/**
 * The chart of one of the `METRICS`, unless all its values are unknown.
 *
 * `hoveredSample` is a position in `series`, or null. `onHover` gets a time, or null.
 */
export function MetricChart(props) {
  const { metric, series, scale } = props;
  const values = series[metric.name];
  const peak = series.peaks[metric.name];
  if (!values.some(isKnown)) return null;
  const label = describeChart(metric, values, peak);
  return html`
    <div class="plot">
      <span>${metric.title}<small>${metric.scope}</small></span>
      <figure class="chart" role="img" aria-label=${label}>
        <${Line} ...${props} />
        ${peak && html`<${Peak} metric=${metric} peak=${peak} scale=${scale} />`}
      </figure>
      <${Reading} ...${props} />
    </div>`;
}

/** The data of the charts, with the mean of rates and the maximum of other metrics. */
export function ChartTable({ series }) {
  const rowSamples = Math.ceil(series.times.length / TABLE_ROWS);
  const rows = [];
  for (let first = 0; first < series.times.length; first += rowSamples) {
    const cells = METRICS.map((metric) => {
      const known = series[metric.name]
        .slice(first, first + rowSamples)
        .filter(isKnown);
      return known.length ? formatValue(metric, metric.summarize(known)) : "";
    });
    if (cells.some(Boolean)) rows.push([format.minute(series.times[first]), ...cells]);
  }
  const titles = METRICS.map(
    ({ title, scope }) => html`${title}<small>${scope}</small>`,
  );
  return html`
    <details class="numbers">
      <summary>Show chart data as a table</summary>
      <${Table}
        label="Metrics over time"
        headings=${["From", ...titles]}
        textColumns=${1}
        rows=${rows}
      />
    </details>`;
}
