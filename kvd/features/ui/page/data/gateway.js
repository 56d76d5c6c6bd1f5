// Calls to the v3 API through the JSON gateway, with the user's token.

import { ApiError, HEARTBEATS, isFinal, requestPublic } from "./http.js";
import {
  basicAuthorization,
  credentials,
  hasLostQuorum,
  promptSignIn,
  session,
} from "./session.js";

const WATCH_BYTES_MAX = 128 << 10;
// The keys are gRPC status codes.
const ERROR_CODES = { 7: "forbidden", 11: "compacted", 16: "unauthenticated" };
const LOGIN_NEEDS_QUORUM =
  "This member has no leader, and needs one to grant access to v3 keys.";

// Concurrent requests share one login, because checking a password is expensive.
const pendingLogins = new Map();

function toError(status, body) {
  const {
    code,
    grpc_code: streamCode,
    message,
  } = body.error?.message ? body.error : body;
  // The gateway reports these denials as bad requests, or inside a stream.
  if (/authentication failed|permission denied/.test(message)) {
    return new ApiError(403, "forbidden", message);
  }
  return new ApiError(status, ERROR_CODES[code ?? streamCode] ?? "rejected", message);
}

// Tokens expire, and a member forgets them when it restarts. A request with such a
// token has no effect, so even a write can be sent with a new one.
const isStaleToken = (error) =>
  error.code === "unauthenticated" || /auth token|auth store/.test(error.message);

async function post(method, { body, headers, token }, context) {
  // The password is for a Basic guard, if there is one. The member prefers the token.
  const identity = session.me.v3_login && {
    ...basicAuthorization(),
    ...(token && { "Grpc-Metadata-Token": token }),
  };
  const init = { method: "POST", body, headers: { ...headers, ...identity } };
  const response = await requestPublic(`v3/${method}`, init, context);
  if (!response.ok) throw toError(response.status, await response.errorBody());
  return response;
}

async function logIn({ user, password }) {
  try {
    const body = JSON.stringify({ name: user, password });
    const response = await post("auth/authenticate", { body }, {});
    const { token } = await response.json();
    if (credentials.get()?.user === user) credentials.set({ user, password, token });
    return token;
  } catch (error) {
    // The request that needed the token has not been sent.
    if (isFinal(error)) throw error;
    const message = hasLostQuorum() ? LOGIN_NEEDS_QUORUM : error.message;
    throw new ApiError(error.status, "not-sent", message);
  } finally {
    pendingLogins.delete(user);
  }
}

/** Return a token other than `staleToken`, or nothing if the user needs none. */
async function getToken(staleToken) {
  const login = credentials.get();
  // A script cannot read the password that the browser sends to a Basic guard.
  if (!login && session.me.v3_needs_token) {
    promptSignIn("Sign in to read v3 keys.");
    throw new ApiError(403, "forbidden", "Permission denied");
  }
  if (!session.me.v3_needs_token || !session.me.v3_login) return undefined;
  if (login.token && login.token !== staleToken) return login.token;
  if (hasLostQuorum()) throw new ApiError(503, "not-sent", LOGIN_NEEDS_QUORUM);
  if (!pendingLogins.has(login.user)) pendingLogins.set(login.user, logIn(login));
  return pendingLogins.get(login.user);
}

async function withToken(send) {
  const token = await getToken();
  try {
    return await send(token);
  } catch (error) {
    if (!token || !isStaleToken(error)) throw error;
    return send(await getToken(token));
  }
}

/** Call a method such as "kv/range", and return its response. Throws ApiError. */
export async function callV3(method, message, context) {
  const body = JSON.stringify(message);
  const response = await withToken((token) => post(method, { body, token }, context));
  return response.json();
}

async function* watchResults(body, token, context) {
  const response = await post("watch", { body, token, headers: HEARTBEATS }, context);
  for await (const line of response.lines()) {
    if (line.error) throw toError(500, line);
    const { cancel_reason: message } = line.result;
    if (message) throw toError(400, { message });
    yield line.result;
  }
}

/** Send `requests` on one Watch stream, and yield its responses. Throws ApiError. */
export async function* watchV3(requests, context) {
  const body = requests.map((message) => JSON.stringify(message)).join("");
  if (body.length > WATCH_BYTES_MAX) {
    throw new ApiError(413, "too-large", "The key is too long to watch.");
  }
  // A watch reports a stale token in its first response, not in the HTTP status.
  const { results, first } = await withToken(async (token) => {
    const opened = watchResults(body, token, context);
    return { results: opened, first: await opened.next() };
  });
  try {
    if (!first.done) yield first.value;
    yield* results;
  } finally {
    results.return();
  }
}
