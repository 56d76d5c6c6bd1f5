// Requests to the member that the page came from. All addresses are relative: any prefix works.
import { query } from "./format.js";

export class ApiError extends Error {
  // code: a word of the page's API, or "no-answer" if the member cannot be reached.
  constructor(status, code, message, data = {}) {
    super(message);
    Object.assign(this, { status, code, data });
  }
}

// The password stays in this tab, and goes with it.
const kept = "kvd" + location.pathname;
export const toBase64 = (bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));

export const credentials = {
  get: () => JSON.parse(sessionStorage.getItem(kept)),
  set: (user, password) => sessionStorage.setItem(kept, JSON.stringify({ user, password })),
  clear: () => sessionStorage.removeItem(kept),
};

export function authorization() {
  const who = credentials.get();
  return who ? { Authorization: "Basic " + toBase64(new TextEncoder().encode(`${who.user}:${who.password}`)) } : {};
}

async function refusal(reply) {
  const data = await reply.json().catch(() => ({}));
  const code = data.code ?? (reply.status === 401 ? "sign-in" : "unavailable");
  if (code === "sign-in") dispatchEvent(new CustomEvent("kvd-sign-in", { detail: data.error }));
  return new ApiError(reply.status, code, data.error ?? `The member returned HTTP status ${reply.status}.`, data);
}

// Fetch below `ui/`, as the one who is signed in. Raises ApiError for each answer that is none.
export async function ask(address, { signal } = {}) {
  let reply;
  try {
    reply = await fetch(address, { headers: authorization(), cache: "no-store", signal });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new ApiError(0, "no-answer", "The member is not responding.");
  }
  if (!reply.ok) throw await refusal(reply);
  return reply;
}

// Another source of the same answers, see plain.js.
let source = null;
export const replaceApi = (other) => {
  source = other;
};

export const api = async (name, params = {}, options) =>
  source ? source.api(name, params, options) : (await ask(`api/${name}?${query(params)}`, options)).json();

// Save a value as a file. A link would not do: it carries no password.
export async function download(params) {
  const reply = await ask(`api/value?${query(params)}`);
  const anchor = document.createElement("a");
  anchor.href = URL.createObjectURL(await reply.blob());
  anchor.download = params.path.split("/").pop() || "value";
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(anchor.href), 10_000);
}

// Read an answer in text/event-stream to its end. `on` has a function for each kind of event;
// `on.any` hears of each sign of life, comments included.
export async function readEvents(name, params, on, signal) {
  if (source) return source.readEvents(name, params, on, signal);
  const reply = await ask(`api/${name}?${query(params)}`, { signal });
  on.open?.();
  const reader = reply.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return undefined;
    on.any?.();
    const messages = (rest + value).split("\n\n");
    rest = messages.pop();
    for (const message of messages) {
      const fields = { event: "message", data: "" };
      for (const line of message.split("\n")) {
        const [, field, text] = /^([^:]*):? ?(.*)$/s.exec(line);
        fields[field] = field === "data" ? fields.data + text : text;
      }
      if (fields.data) on[fields.event]?.(JSON.parse(fields.data), fields.id);
    }
  }
}

// One stream a tab, since browsers open six connections to a host, all tabs together. What the
// parts of the page want of it is merged; when that changes, it begins anew behind its last id.
const wishes = new Set();
const SILENCE_MS = 20_000;
let current = { wanted: null, controller: null };
let last = {};
let reconsidering = false;

function tell(kind, ...details) {
  for (const { on } of [...wishes]) on[kind]?.(...details);
}

async function follow(params, signal) {
  const question = JSON.stringify([params.root, params.below, params.after]);
  let alive;
  while (!signal.aborted) {
    const trial = new AbortController();
    const stop = () => trial.abort();
    const living = () => {
      clearTimeout(alive);
      alive = setTimeout(stop, SILENCE_MS);
    };
    signal.addEventListener("abort", stop);
    living();
    const pass = (kind) => (data, id) => {
      if (id) last = { question, id };
      if (!signal.aborted) tell(kind, data, id);
    };
    const on = { any: living, open: () => tell("open") };
    for (const kind of ["changes", "key", "figures", "notice"]) on[kind] = pass(kind);
    const after = last.question === question ? last.id : params.after;
    let problem = new ApiError(0, "no-answer", "The member is not responding.");
    try {
      await readEvents("stream", { ...params, after }, on, trial.signal);
      problem = null;
    } catch (error) {
      if (error instanceof ApiError) problem = error;
    }
    clearTimeout(alive);
    signal.removeEventListener("abort", stop);
    if (signal.aborted) return;
    // The member ends a stream when rights have changed.
    tell(problem ? "broken" : "ended", problem);
    // Beyond the member's number of streams the page asks every 5 s.
    await new Promise((resolve) => setTimeout(resolve, problem?.status ? 5000 : 1000));
  }
}

function reconsider() {
  reconsidering = false;
  const params = Object.assign({}, ...[...wishes].map((wish) => wish.params));
  const wanted = document.hidden || !wishes.size ? null : JSON.stringify(params);
  if (wanted === current.wanted) return;
  current.controller?.abort();
  current = { wanted, controller: wanted && new AbortController() };
  if (wanted) follow(params, current.controller.signal);
}

function reconsiderSoon() {
  if (!reconsidering) setTimeout(reconsider, 50);
  reconsidering = true;
}

document.addEventListener("visibilitychange", reconsiderSoon);

// Hear of what happens: `on` has functions `changes`, `key`, `figures`, `notice`, and `broken`,
// `ended` and `open` for the connection itself. Returns the function that ends it.
export function stream(params, on) {
  const wish = { params, on };
  wishes.add(wish);
  reconsiderSoon();
  return () => {
    wishes.delete(wish);
    reconsiderSoon();
  };
}
