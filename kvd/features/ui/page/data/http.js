// Requests to the member. All URLs are relative, so any path prefix works.

import { queryString } from "../lib/paths.js";
import { basicAuthorization, promptSignIn, session } from "./session.js";

export class ApiError extends Error {
  // code: an error code such as "not-found", or "no-response" if the member is unreachable.
  constructor(status, code, message, data = {}) {
    super(message);
    Object.assign(this, { status, code, data });
  }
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
  const response = await request(`api/${name}?${queryString(params)}`, {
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
