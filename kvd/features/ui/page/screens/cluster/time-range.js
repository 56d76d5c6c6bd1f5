// The time range of the charts. Times are milliseconds since the epoch.

import { clamp, format, memberTime } from "../../lib/format.js";
import { link } from "../../lib/paths.js";

/** One minute in milliseconds. */
export const MINUTE = 60_000;
const HOUR = 60 * MINUTE;
const RANGE_MS_MIN = 10_000;
const RANGE_MS_MAX = 365 * 24 * HOUR;
const TICKS_MAX = 8;
const TICK_MINUTES = [1 / 6, 0.5, 1, 2, 5, 10, 15, 30, 60];
const TICK_HOURS = [2, 3, 4, 6, 12, 24, 48];
const TICK_STEPS = [
  ...TICK_MINUTES.map((minutes) => minutes * MINUTE),
  ...TICK_HOURS.map((hours) => hours * HOUR),
];

/** The ranges that end now. `name` appears in the URL. */
export const RANGES = [
  { name: "10min", title: "10 min", ms: 10 * MINUTE },
  { name: "1h", title: "1 hour", ms: HOUR },
  { name: "6h", title: "6 hours", ms: 6 * HOUR },
  { name: "1d", title: "1 day", ms: 24 * HOUR },
];
const DEFAULT_RANGE = "1h";

/** Parse "2026-12-20T19:35:00Z", or "19:35" for the latest such time. */
function readTime(text, now) {
  if (!/^\d?\d:\d\d/.test(text)) return Date.parse(text) || null;
  const [hour, minutes, seconds = 0] = text.split(":").map(Number);
  const time = new Date(now).setHours(hour, minutes, seconds, 0);
  return time > now ? time - 24 * HOUR : time;
}

/** Parse URL parameters into `{from, to}`, or into `{last}`, a name in `RANGES`. */
export function parseRange({ last, from = "", to = "" }) {
  const now = memberTime();
  const start = readTime(from, now);
  if (start) {
    const earliest = clamp(start, now - RANGE_MS_MAX, now - RANGE_MS_MIN);
    const end = readTime(to, now) || now;
    return { from: earliest, to: clamp(end, earliest + RANGE_MS_MIN, now) };
  }
  return { last: RANGES.some(({ name }) => name === last) ? last : DEFAULT_RANGE };
}

/** Return the link to a fixed range, in UTC so that it can be shared. */
export function fixedRangeLink(from, to) {
  const timestamp = (ms) => new Date(ms).toISOString().replace(/\.\d+/, "");
  return `${link.cluster()}?from=${timestamp(from)}&to=${timestamp(to)}`;
}

/** Return the link to the range in `RANGES` that has this name. */
export const recentRangeLink = (name) =>
  link.cluster(name === DEFAULT_RANGE ? {} : { last: name });

/** Return conversions between times and fractions of a chart's width. */
export const timeScale = (from, to) => ({
  from,
  to,
  fractionOf: (time) => (time - from) / (to - from),
  timeAt: (fraction) => Math.round(from + fraction * (to - from)),
});

/** Return `{time, label}` for a few times that are round in the browser's time zone. */
export function axisTicks({ from, to }) {
  const step =
    TICK_STEPS.find((ms) => (to - from) / ms <= TICKS_MAX) ?? (to - from) / TICKS_MAX;
  const zoneOffset = new Date(from).getTimezoneOffset() * MINUTE;
  const first = Math.ceil((from - zoneOffset) / step) * step + zoneOffset;
  const ticks = [];
  for (let time = first; time < to; time += step) {
    const clock = format.clock(time);
    ticks.push({ time, label: step < MINUTE ? clock : clock.slice(0, "00:00".length) });
  }
  return ticks;
}
