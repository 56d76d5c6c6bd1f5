// The client for the member's API. All URLs are relative, so any path prefix works.
import { query } from "./format.js";

export class ApiError extends Error {
  // code: an API error code, or "no-answer" if the member is unreachable.
  constructor(status, code, message, data = {}) {
    super(message);
    Object.assign(this, { status, code, data });
  }
}

// The password is kept only for the lifetime of this tab.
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

async function errorFromResponse(reply) {
  const data = await reply.json().catch(() => ({}));
  const code = data.code ?? (reply.status === 401 ? "sign-in" : "unavailable");
  if (code === "sign-in") dispatchEvent(new CustomEvent("kvd-sign-in", { detail: data.error }));
  return new ApiError(reply.status, code, data.error ?? `The member returned HTTP status ${reply.status}.`, data);
}

// Fetch a URL below `ui/` as the signed-in user. Throws ApiError if the request fails.
export async function ask(address, { signal } = {}) {
  let reply;
  try {
    reply = await fetch(address, { headers: authorization(), cache: "no-store", signal });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new ApiError(0, "no-answer", "The member is not responding.");
  }
  if (!reply.ok) throw await errorFromResponse(reply);
  return reply;
}

// Replace the API with another implementation; see plain.js.
let source = null;
export const replaceApi = (other) => {
  source = other;
};

export const api = async (name, params = {}, options) =>
  source ? source.api(name, params, options) : (await ask(`api/${name}?${query(params)}`, options)).json();

// Download a value as a file. A plain link would not send the password.
export async function download(params) {
  const reply = await ask(`api/value?${query(params)}`);
  const anchor = document.createElement("a");
  anchor.href = URL.createObjectURL(await reply.blob());
  anchor.download = params.path.split("/").pop() || "value";
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(anchor.href), 10_000);
}

// Read server-sent events until the response ends. `on` has a handler per event type, and `on.any`
// is called for any data, including comments.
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

// Each tab uses one stream, because browsers allow only six connections per host. Subscriptions are
// merged. When they change, the stream reconnects after its last event ID.
const subscriptions = new Set();
const SILENCE_MS = 20_000;
let current = { wanted: null, controller: null };
let last = {};
let reconsidering = false;

function notify(kind, ...details) {
  for (const { on } of [...subscriptions]) on[kind]?.(...details);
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
      if (!signal.aborted) notify(kind, data, id);
    };
    const on = { any: living, open: () => notify("open") };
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
    // The member closes the stream when permissions change.
    notify(problem ? "broken" : "ended", problem);
    // If the member has too many streams, poll every 5 s.
    await new Promise((resolve) => setTimeout(resolve, problem?.status ? 5000 : 1000));
  }
}

function updateStream() {
  reconsidering = false;
  const params = Object.assign({}, ...[...subscriptions].map((subscription) => subscription.params));
  const wanted = document.hidden || !subscriptions.size ? null : JSON.stringify(params);
  if (wanted === current.wanted) return;
  current.controller?.abort();
  current = { wanted, controller: wanted && new AbortController() };
  if (wanted) follow(params, current.controller.signal);
}

function scheduleStreamUpdate() {
  if (!reconsidering) setTimeout(updateStream, 50);
  reconsidering = true;
}

document.addEventListener("visibilitychange", scheduleStreamUpdate);

// Subscribe to live updates. `on` has the handlers `changes`, `key`, `figures` and `notice`, plus
// `broken`, `ended` and `open` for the connection. Returns a function that unsubscribes.
export function stream(params, on) {
  const subscription = { params, on };
  subscriptions.add(subscription);
  scheduleStreamUpdate();
  return () => {
    subscriptions.delete(subscription);
    scheduleStreamUpdate();
  };
}
