import { format, memberTime } from "../../lib/format.js";
import { link } from "../../lib/paths.js";

export const MINUTE = 60_000;
const HOUR = 60 * MINUTE;
export const LENGTHS = [
  ["10min", "10 min", 10 * MINUTE],
  ["1h", "1 hour", HOUR],
  ["6h", "6 hours", 6 * HOUR],
  ["1d", "1 day", 24 * HOUR],
];
const DEFAULT_RANGE = "1h";

// Parse a time from the URL: "2026-12-20T19:35:00Z", or "19:35" for the latest such time.
function readTime(text, now) {
  if (!/^\d?\d:\d\d/.test(text ?? "")) return Date.parse(text ?? "") || null;
  const [hour, minutes, seconds = 0] = text.split(":").map(Number);
  const time = new Date(now).setHours(hour, minutes, seconds, 0);
  return time > now ? time - 24 * HOUR : time;
}

// Parse the time range from the URL: {last} or {from, to}.
export function readRange({ last, from, to }, now = memberTime()) {
  const begin = readTime(from, now);
  if (begin)
    return { from: begin, to: Math.max(begin + 10_000, readTime(to, now) ?? now) };
  return { last: LENGTHS.some(([name]) => name === last) ? last : DEFAULT_RANGE };
}

// Format as "19:41", with the date if it is not today.
export const minute = (ms) => format.moment(ms).replace(/:\d\d$/, "");

// Link to a time range, in UTC so that it can be shared.
export function stretch(from, to) {
  const stamp = (ms) => new Date(ms).toISOString().replace(/\.\d+/, "");
  return `${link.cluster()}?from=${stamp(from)}&to=${stamp(to)}`;
}

export const lengthLink = (name) =>
  link.cluster(name === DEFAULT_RANGE ? {} : { last: name });
