// The members' states and the metrics, on one time axis.

import { format } from "../../lib/format.js";
import { html, useMemo, useState } from "../../lib/preact.js";
import { METRICS, MetricChart } from "./metrics.js";
import { axisTicks, timeScale } from "./time-range.js";

const STATE_CLASSES = {
  leader: "lead",
  unreachable: "gone",
  "no record": "unknown",
  unstarted: "absent",
};
const LABELED_STATES = ["leader", "no record", "unstarted"];
const DESCRIBED_SPANS_MAX = 6;
const TRANSITIONS_MAX = 8;
const LABELED_FRACTION_MIN = 0.05;

const placeAt = (scale, time) => ({ left: format.percent(scale.fractionOf(time)) });

function describeSpan({ from, to, state, term }) {
  const role = state === "leader" ? `leader in term ${term}` : state;
  return `${role} from ${format.minute(from)} to ${format.minute(to)}`;
}

function StateSpan({ span: { from, to, state, term }, scale }) {
  const width = scale.fractionOf(to) - Math.max(0, scale.fractionOf(from));
  const style = { ...placeAt(scale, from), width: format.percent(width) };
  const label = state === "leader" ? `leader, term ${term}` : state;
  const hasLabel = LABELED_STATES.includes(state) && width > LABELED_FRACTION_MIN;
  const className = STATE_CLASSES[state];
  return html`
    <i class=${className} style=${style} />
    ${hasLabel && html`<em class=${className} style=${style}>${label}</em>`}`;
}

function StateHistory({ name, is_former: isFormer, spans, scale }) {
  const description = spans.slice(-DESCRIBED_SPANS_MAX).map(describeSpan).join(", ");
  return html`
    <div class="plot">
      <span><b>${name}</b>${isFormer && html`<small>removed</small>`}</span>
      <div class="state-history" role="img" aria-label="${name} ${description}">
        ${spans.map((span) => html`<${StateSpan} span=${span} scale=${scale} />`)}
      </div>
      <span />
    </div>`;
}

function Axis({ scale, endsNow }) {
  const lastFraction = endsNow ? 0.93 : 0.98;
  const fits = (fraction) => fraction > 0.02 && fraction < lastFraction;
  const labels = axisTicks(scale)
    .filter(({ time }) => fits(scale.fractionOf(time)))
    .map(
      ({ time, label }) => html`<span style=${placeAt(scale, time)}>${label}</span>`,
    );
  return html`
    <div class="plot axis" aria-hidden="true">
      <span />
      <span>${labels}${endsNow && html`<span class="end">now</span>`}</span>
      <span />
    </div>`;
}

/** Return the times of leader changes and outages that are far enough apart to draw. */
function transitionTimes(histories, { from, to }) {
  const times = histories
    .flatMap(({ spans }) => spans)
    .filter(({ state }) => state === "leader" || state === "unreachable")
    .map((span) => span.from)
    .filter((time) => time > from && time < to)
    .sort((a, b) => a - b);
  const gapMin = (to - from) / 100;
  return times
    .filter((time, position) => position === 0 || time - times[position - 1] > gapMin)
    .slice(-TRANSITIONS_MAX);
}

/** Vertical lines through all charts, at transitions and at the pointer. */
function Markers({ histories, scale, hoveredTime }) {
  const times = transitionTimes(histories, scale);
  const cursor = html`
    <i class="at" style=${placeAt(scale, hoveredTime)}>
      <span>${format.clock(hoveredTime)}</span>
    </i>`;
  return html`
    <div class="cross" aria-hidden="true">
      ${times.map((time) => html`<i style=${placeAt(scale, time)} />`)}
      ${hoveredTime && cursor}
    </div>`;
}

function nearestSample(times, time) {
  const next = times.findIndex((sampled) => sampled >= time);
  if (next < 0) return times.length - 1;
  return next > 0 && time - times[next - 1] < times[next] - time ? next - 1 : next;
}

/** All charts for a response of the `cluster` endpoint. */
export function Charts({ cluster, endsNow }) {
  const { from, to, state_histories: histories, series, health } = cluster;
  const [hoveredSample, setHoveredSample] = useState(null);
  const hoveredTime = series.times[hoveredSample];
  const scale = useMemo(() => timeScale(from, to), [from, to]);
  const renderHistory = (member) => html`
    <${StateHistory} key=${member.id} ...${member} scale=${scale} />`;
  const renderMetric = (metric) => html`
    <${MetricChart}
      metric=${metric}
      series=${series}
      scale=${scale}
      isOutage=${health.state === "critical"}
      hoveredSample=${hoveredSample}
      onHover=${(time) => setHoveredSample(time && nearestSample(series.times, time))}
    />`;
  return html`
    <div class="plots">
      ${histories.map(renderHistory)}
      ${METRICS.map(renderMetric)}
      <${Axis} scale=${scale} endsNow=${endsNow} />
      <${Markers} histories=${histories} scale=${scale} hoveredTime=${hoveredTime} />
    </div>`;
}
