const integer = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const threeDigits = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });
const timeOfDay = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const dateAndTime = new Intl.DateTimeFormat("en-GB", {
  dateStyle: "medium",
  timeStyle: "short",
});
const dayAndMonth = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "long" });
const fullDate = new Intl.DateTimeFormat("en-GB", { dateStyle: "long" });
const BYTE_UNITS = ["kB", "MB", "GB", "TB"];

// How far the member's clock is ahead of the browser's.
let clockSkewMs = 0;

/** Record the member's current time, in milliseconds since the epoch. */
export function setClock(ms) {
  clockSkewMs = ms ? ms - Date.now() : 0;
}

/** Return the time on the member's clock, in milliseconds since the epoch. */
export const memberTime = () => Date.now() + clockSkewMs;

/** Limit a number to the range from `min` to `max`. */
export const clamp = (value, min, max) => Math.max(min, Math.min(max, value));

/** Return a word with a capital first letter. */
export const capitalize = (word) => word[0].toUpperCase() + word.slice(1);

const isToday = (ms) => new Date(ms).toDateString() === new Date().toDateString();

const isThisYear = (ms) => new Date(ms).getFullYear() === new Date().getFullYear();

/** Formatters. A missing value gives "", and times are in the browser's time zone. */
export const format = {
  /** "12,345" */
  number: (value) => (value == null ? "" : integer.format(value)),

  /** "1 entry", "2 entries" */
  count(value, singular, plural = `${singular}s`) {
    if (value == null) return "";
    return `${integer.format(value)} ${value === 1 ? singular : plural}`;
  },

  /** A fraction as a CSS length from "0.000%" to "100.000%". */
  percent: (fraction) => `${(clamp(fraction, 0, 1) * 100).toFixed(3)}%`,

  /** "209 bytes", "1.1 MB" */
  bytes(value) {
    if (value == null) return "";
    if (value < 1000) return format.count(value, "byte");
    const power = Math.min(BYTE_UNITS.length, Math.floor(Math.log10(value) / 3));
    return `${threeDigits.format(value / 1000 ** power)} ${BYTE_UNITS[power - 1]}`;
  },

  /** "24 s", "1 min 51 s", "30 min", "9 hours", "12 days" */
  duration(seconds) {
    if (seconds == null) return "";
    if (seconds > 0 && seconds < 1) return `${threeDigits.format(seconds * 1000)} ms`;
    if (seconds < 10) return `${threeDigits.format(seconds)} s`;
    const rounded = Math.round(seconds);
    if (rounded < 60) return `${rounded} s`;
    const minutes = Math.floor(rounded / 60);
    if (minutes < 10 && rounded % 60) return `${minutes} min ${rounded % 60} s`;
    if (minutes < 90) return `${minutes} min`;
    if (minutes < 48 * 60) return format.count(Math.round(minutes / 60), "hour");
    return format.count(Math.round(minutes / (24 * 60)), "day");
  },

  /** The time since a timestamp of the browser's clock, at least "1 s". */
  age: (ms) => format.duration(Math.max(1, Math.round((Date.now() - ms) / 1000))),

  /** "20:21:07" */
  clock: (ms) => (ms == null ? "" : timeOfDay.format(ms)),

  /** "20:21:07" today, "11 December, 20:21:07" this year, or else with the year. */
  moment(ms) {
    if (ms == null || isToday(ms)) return format.clock(ms);
    const date = isThisYear(ms) ? dayAndMonth : fullDate;
    return `${date.format(ms)}, ${format.clock(ms)}`;
  },

  /** Like `moment`, without the seconds. */
  minute: (ms) => format.moment(ms).replace(/:\d\d$/, ""),

  /** "20:21:07" today, and "19 Dec 20:21" on other days. */
  when(ms) {
    if (ms == null || isToday(ms)) return format.clock(ms);
    return dateAndTime.format(ms).replace(/ \d{4},/, "");
  },
};
