// Requests to the member. All URLs are relative, so any path prefix works.

import { format } from "../lib/format.js";
import {
  basicAuthorization,
  credentials,
  hasLostQuorum,
  promptSignIn,
  session,
} from "./session.js";

const SILENCE_MS = 20_000;
const HEARTBEAT_HEADER = "Kvd-Heartbeat";
// A browser responds to these challenges with its password dialog.
const DIALOG_CHALLENGE = /(^|,)\s*(basic|digest|negotiate|ntlm)\b/i;

const DENIED = "Permission denied";
const TIMED_OUT = "The cluster did not respond in time.";
const LEARNER = "This member is a learner, which only reads keys until it is promoted.";
const LEARNER_ERROR = /^etcdserver: rpc not supported for learner/;
// etcd's error texts, and the UI's words for them. The first match applies.
const REWORDINGS = [
  [/^The request requires user authentication: Insufficient credentials/, DENIED],
  [/^etcdserver: permission denied/, DENIED],
  [/^(Raft Internal Error: )?etcdserver: request timed out.*/, TIMED_OUT],
  [LEARNER_ERROR, LEARNER],
  [/^(Raft Internal Error: )?etcdserver: /, "The member reports: "],
];

// The keys are codes of ApiError.
const BRIEF_REASONS = {
  compacted: "compacted",
  forbidden: "permission denied",
  learner: "not on a learner",
  "no-response": "no response",
  "not-sent": "member not ready",
  "too-large": "too large",
  unauthenticated: "not signed in",
  unavailable: "member unavailable",
};

/** The headers that make the member send heartbeats on an idle watch. */
export const HEARTBEATS = { [HEARTBEAT_HEADER]: "true" };

/**
 * What a query or a watch passes on to each of its requests.
 *
 * @typedef {object} Context
 * @property {AbortSignal} [signal]
 * @property {{requests: number, bytes: number}} [traffic] Requests add to these totals.
 * @property {number} [silenceMs] A request fails after this long without any data. Its
 *   total time has no limit, so a slow link delays it but does not make it fail.
 */

/** A failed request. `status` is the HTTP status, or 0 if there was no response. */
export class ApiError extends Error {
  constructor(status, code, message, details = {}) {
    const rewording = REWORDINGS.find(([pattern]) => pattern.test(message));
    super(rewording ? message.replace(...rewording) : message);
    this.status = status;
    this.code = LEARNER_ERROR.test(message) ? "learner" : code;
    this.details = details;
  }

  /** The reason in a few words, for a table cell or the footer. */
  get brief() {
    if (this.status === 503 && hasLostQuorum()) return "no leader";
    return BRIEF_REASONS[this.code] ?? `HTTP status ${this.status}`;
  }

  /** Whether another member may serve the request that this one could not. */
  get isLocal() {
    return this.status === 503 || this.code === "learner";
  }
}

/**
 * Return the error for a path that the user may not read. Prompts a guest to sign in.
 */
export function forbidden(path) {
  if (!session.me.user) promptSignIn(`Sign in to read ${path || "v3 keys"}.`);
  return new ApiError(403, "forbidden", DENIED);
}

/** Return the error for a response that came from a site instead of its member. */
export const intercepted = () =>
  new ApiError(403, "rejected", "The site did not forward the request to the member.");

/** Return whether repeating a request cannot help, as it was denied or is too large. */
export const isFinal = (error) => [401, 403, 413].includes(error.status);

/** One request and its response. Its methods throw ApiError if the connection fails. */
class Exchange {
  #response;
  #connection = new AbortController();
  #context;
  #wantsHeartbeats = false;

  constructor({ signal, traffic = { requests: 0, bytes: 0 }, silenceMs = SILENCE_MS }) {
    this.#context = { signal, traffic, silenceMs };
  }

  get ok() {
    return this.#response.ok;
  }

  get status() {
    return this.#response.status;
  }

  /** Whether the response is a redirect that the browser was told not to follow. */
  get isRedirect() {
    return this.#response.type === "opaqueredirect";
  }

  get isJson() {
    return /^application\/json\b/i.test(this.headers.get("Content-Type") ?? "");
  }

  get headers() {
    return this.#response.headers;
  }

  async send(url, init) {
    const signals = [this.#connection.signal, this.#context.signal].filter(Boolean);
    const options = { ...init, cache: "no-store", signal: AbortSignal.any(signals) };
    this.#context.traffic.requests += 1;
    this.#wantsHeartbeats = HEARTBEAT_HEADER in (init?.headers ?? {});
    this.#response = await this.#receive(fetch(url, options));
    return this;
  }

  /** Discard the rest of the response. */
  close() {
    this.#connection.abort();
  }

  /** Parse the whole body, which may have up to `bytesMax` bytes. */
  async json(bytesMax = Infinity) {
    let text = "";
    for await (const chunk of this.#chunks()) {
      text += chunk;
      if (text.length > bytesMax) {
        const message = `The listing is larger than ${format.bytes(bytesMax)}.`;
        throw new ApiError(413, "too-large", `${message} Open a key by its path.`);
      }
    }
    try {
      return JSON.parse(text);
    } catch {
      throw new ApiError(0, "no-response", "The member's response is not valid JSON.");
    }
  }

  /** Parse the body of an error, which may come from a proxy. It has a `message`. */
  async errorBody() {
    const body = await this.json().catch(() => ({}));
    return { message: `The member returned HTTP status ${this.status}.`, ...body };
  }

  /** Yield the JSON objects of a stream that has one per line. */
  async *lines() {
    let unfinished = "";
    for await (const chunk of this.#chunks()) {
      const lines = chunk.split("\n");
      lines[0] = unfinished + lines[0];
      unfinished = lines.pop();
      for (const line of lines.filter(Boolean)) yield JSON.parse(line);
    }
    if (unfinished) yield JSON.parse(unfinished);
  }

  async *#chunks() {
    const reader = this.#response.body.pipeThrough(new TextDecoderStream()).getReader();
    try {
      while (true) {
        const { value, done } = await this.#receive(reader.read());
        if (done) return;
        this.#context.traffic.bytes += value.length;
        yield value;
      }
    } finally {
      // Canceling a broken stream repeats the error that has already been thrown.
      reader.cancel().catch(() => {});
    }
  }

  async #receive(promise) {
    const timer = setInterval(() => this.#onSilence(), this.#context.silenceMs);
    try {
      return await promise;
    } catch {
      throw new ApiError(0, "no-response", "The member is not responding.");
    } finally {
      clearInterval(timer);
    }
  }

  #onSilence() {
    // A member sends heartbeats only while it has a leader.
    const hadNoLeader = Date.now() - session.leaderlessAt < this.#context.silenceMs;
    if (!(this.#wantsHeartbeats && hadNoLeader)) this.close();
  }
}

/** Send a request to the v2 or v3 API, and return its Exchange. `init` is fetch's. */
export async function requestPublic(path, init, context) {
  // A starting member would hold the request, and one of the browser's six connections.
  if (!session.me.serving) {
    const message =
      "This member cannot serve keys until it has found a leader and caught up.";
    throw new ApiError(503, "not-sent", message);
  }
  return new Exchange(context).send(`../${path}`, init);
}

/**
 * Return the JSON of one of the UI's own endpoints. `login` overrides the stored one.
 */
export async function requestPrivate(path, context, login) {
  // Following a redirect to a login page would fail in the same way as an outage.
  const init = { headers: basicAuthorization(login), redirect: "manual" };
  const response = await new Exchange(context).send(`api/${path}`, init);
  if (response.ok && response.isJson) return response.json();
  // Without a login, a site may also serve its login page, or deny that the URL exists.
  if (response.isRedirect || response.ok || response.status === 404) {
    response.close();
    throw intercepted();
  }
  const { code, error, message } = await response.errorBody();
  if (code === "sign-in" && !login && init.headers.Authorization) {
    credentials.clear();
    credentials.wereRejected = true;
    promptSignIn();
    throw new ApiError(response.status, "signed-out", error);
  }
  if (code === "sign-in") promptSignIn(error);
  const challenge = response.headers.get("WWW-Authenticate") ?? "";
  const details = { opensDialog: DIALOG_CHALLENGE.test(challenge) };
  throw new ApiError(response.status, code ?? "rejected", error ?? message, details);
}
