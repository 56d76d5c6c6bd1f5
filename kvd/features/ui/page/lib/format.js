// Formatting of names, links and numbers.

const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });
const time = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const date = new Intl.DateTimeFormat("en-GB", {
  dateStyle: "medium",
  timeStyle: "short",
});
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "long" });

// How far the member's clock is ahead of the browser's.
let ahead = 0;
export const setClock = (ms) => {
  ahead = ms ? ms - Date.now() : 0;
};
export const memberTime = () => Date.now() + ahead;

const many = (count, unit) => `${whole.format(count)} ${unit}${count === 1 ? "" : "s"}`;

const isToday = (ms) => new Date(ms).toDateString() === new Date().toDateString();

export const format = {
  number: (value) => (value == null ? "" : whole.format(value)),

  // 1 entry, 2 entries
  count: (value, one, more = one + "s") =>
    `${whole.format(value)} ${value === 1 ? one : more}`,

  bytes(value) {
    if (value == null) return "";
    if (value < 1000) return many(value, "byte");
    const power = Math.min(4, Math.floor(Math.log10(value) / 3));
    return `${short.format(value / 1000 ** power)} ${["", "kB", "MB", "GB", "TB"][power]}`;
  },

  // Format seconds: "24 s", "1 min 51 s", "30 min", "9 hours", "12 days".
  duration(seconds) {
    if (seconds == null) return "";
    if (seconds < 1 && seconds > 0) return `${short.format(seconds * 1000)} ms`;
    const rounded = Math.round(seconds);
    if (rounded < 60) return `${seconds < 10 ? short.format(seconds) : rounded} s`;
    const minutes = Math.floor(rounded / 60);
    if (minutes < 10 && rounded % 60) return `${minutes} min ${rounded % 60} s`;
    if (minutes < 90) return `${minutes} min`;
    return minutes < 48 * 60
      ? many(Math.round(minutes / 60), "hour")
      : many(Math.round(minutes / 1440), "day");
  },

  // Format a timestamp in the browser's time zone: "20:21:07".
  clock: (ms) => (ms == null ? "" : time.format(ms)),

  // The time, with the date unless it is today: "11 December, 20:21:07".
  moment(ms) {
    if (ms == null) return "";
    return isToday(ms) ? time.format(ms) : `${day.format(ms)}, ${time.format(ms)}`;
  },

  // The time for today, and "19 Dec 20:21" otherwise.
  when(ms) {
    if (ms == null) return "";
    return isToday(ms) ? time.format(ms) : date.format(ms).replace(/ \d{4},/, "");
  },
};
