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

// Invalid UTF-8 bytes are lone surrogates in strings (U+DC80 to U+DCFF, as in Python's
// "surrogateescape"), and the original bytes in URLs.
export const encodeName = (name) =>
  name.replace(/[\udc80-\udcff]|[^\udc80-\udcff]+/gu, (part) =>
    /^[\udc80-\udcff]/u.test(part)
      ? "%" + (part.charCodeAt(0) - 0xdc00).toString(16).toUpperCase()
      : encodeURIComponent(part.toWellFormed?.() ?? part),
  );

// Percent-encode each path segment separately.
export const encodePath = (path) => path.split("/").map(encodeName).join("/");

function decodeBytes(run) {
  let text = "";
  for (let at = 0; at < run.length; ) {
    let size = 12;
    for (; size > 0; size -= 3) {
      try {
        text += decodeURIComponent(run.slice(at, at + size));
        break;
      } catch {
        // Try a shorter sequence, or a single byte.
      }
    }
    if (!size)
      text += String.fromCharCode(0xdc00 + parseInt(run.slice(at + 1, at + 3), 16));
    at += size || 3;
  }
  return text;
}

export const decodePath = (text) =>
  text.replace(/(%[0-9a-f]{2})+/gi, (run) => {
    try {
      return decodeURIComponent(run);
    } catch {
      return decodeBytes(run);
    }
  });

export const query = (params) =>
  Object.entries(params)
    .filter(([, value]) => value != null && value !== false && value !== "")
    .map(([name, value]) => `${name}=${encodeName(String(value))}`)
    .join("&");

const withQuery = (path, params) => `${path}?${query(params)}`.replace(/\?$/, "");

// Links within the UI. v2 paths start with a slash; v3 paths are the keys themselves.
export const link = {
  keys: (root, path) =>
    root === "v3" ? `#/v3/${encodePath(path)}` : `#/keys${encodePath(path)}`,
  cluster: (params = {}) => withQuery("#/cluster", params),
  events: (params = {}) => withQuery("#/events", params),
};

// A v3 directory ends in a slash, unlike a v2 directory. The v3 root is "".
export const topOf = (root) => (root === "v3" ? "" : "/");
export const parentOf = (root, path) =>
  root === "v3"
    ? path.slice(0, path.slice(0, -1).lastIndexOf("/") + 1)
    : path.slice(0, path.lastIndexOf("/")) || "/";
export const childOf = (root, path, { name, dir }) =>
  root === "v3"
    ? path + name + (dir ? "/" : "")
    : `${path === "/" ? "" : path}/${name}`;
