// Requests to the member. All URLs are relative, so any path prefix works.
import { query } from "./format.js";

export class ApiError extends Error {
  // code: an error code such as "not-found", or "no-response" if the member is unreachable.
  constructor(status, code, message, data = {}) {
    super(message);
    Object.assign(this, { status, code, data });
  }
}

// The password and the v3 token are kept only for the lifetime of this tab.
const kept = "kvd" + location.pathname;

export const credentials = {
  get: () => JSON.parse(sessionStorage.getItem(kept)),
  set: (user, password, token) =>
    sessionStorage.setItem(kept, JSON.stringify({ user, password, token })),
  clear: () => sessionStorage.removeItem(kept),
};

// The latest results of the `me` and `status` endpoints.
export const session = { me: null, status: null };

export function basicAuthorization() {
  const who = credentials.get();
  return who
    ? {
        Authorization:
          "Basic " + btoa(unescape(encodeURIComponent(`${who.user}:${who.password}`))),
      }
    : {};
}

export const promptSignIn = (detail) =>
  dispatchEvent(new CustomEvent("kvd-sign-in", { detail }));

// The error for a path that the user may not read. A guest is prompted to sign in.
export function forbidden(root, path) {
  if (!session.me.user) promptSignIn(`Sign in to read ${path || "v3 keys"}.`);
  return new ApiError(403, "forbidden", "Permission denied", { root });
}

// Fetch a URL relative to `ui/`. Throws ApiError if the member does not respond.
export async function request(address, options) {
  try {
    return await fetch(address, { cache: "no-store", ...options });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new ApiError(0, "no-response", "The member is not responding.");
  }
}

// Send a request to the v2 or v3 API. A starting member would hold it until it has a leader, and
// browsers allow only six connections per host.
export async function requestPublic(path, options) {
  if (!session.me.serving)
    throw new ApiError(
      503,
      "unavailable",
      "This member cannot serve keys until the cluster has elected a leader.",
    );
  return request(`../${path}`, options);
}

// Call one of the web UI's own endpoints.
export async function api(name, params = {}, { signal } = {}) {
  const response = await request(`api/${name}?${query(params)}`, {
    headers: basicAuthorization(),
    signal,
  });
  if (response.ok) return response.json();
  const data = await response.json().catch(() => ({}));
  if (response.status === 401) promptSignIn(data.error);
  throw new ApiError(
    response.status,
    data.code ?? "unavailable",
    data.error ?? `The member returned HTTP status ${response.status}.`,
    data,
  );
}

// Yield the JSON objects of a response that has one per line. `onData` is called for all data,
// including heartbeats.
export async function* readLines(response, onData = () => {}) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  try {
    for (;;) {
      const { value, done } = await reader.read();
      if (done) break;
      onData(value.length);
      const lines = value.split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop();
      for (const line of lines) if (line) yield JSON.parse(line);
    }
    if (rest) yield JSON.parse(rest);
  } finally {
    reader.cancel().catch(() => {});
  }
}

export const HEARTBEATS = { "Kvd-Heartbeat": "true" };

export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

// Call `action` for each item, a few at a time.
export async function forEachLimited(items, action) {
  const queue = [...items];
  const work = async () => {
    while (queue.length) await action(queue.shift());
  };
  await Promise.all([work(), work(), work()]);
}
