import { binaryOf } from "../lib/bytes.js";
import { INDEX_TERMS } from "../lib/paths.js";

/** Return a stand-in for `sessionStorage` that ends with this page. */
function memoryStorage() {
  const items = new Map();
  return {
    getItem: (key) => items.get(key) ?? null,
    setItem: (key, value) => items.set(key, value),
    removeItem: (key) => items.delete(key),
  };
}

// The password and the v3 token last only while this tab stays on this page. Each
// member is an origin with its own storage, which signing out at another member cannot
// reach. A login is therefore stored for a reload only if "pageswap" can remove it when
// the page is left. Firefox copies the storage for the next page before "pagehide".
const STORAGE_KEY = `kvd${location.pathname}`;
const storage = "onpageswap" in window ? sessionStorage : memoryStorage();

/** The stored `{user, password, token}`. `get` returns null if there are none. */
export const credentials = {
  get: () => JSON.parse(storage.getItem(STORAGE_KEY)),
  set(login) {
    credentials.wereRejected = false;
    storage.setItem(STORAGE_KEY, JSON.stringify(login));
  },
  clear: () => storage.removeItem(STORAGE_KEY),
  /** Whether the last ones were cleared because they had stopped working. */
  wereRejected: false,
};

addEventListener("pageswap", ({ activation }) => {
  if (activation?.navigationType !== "reload") credentials.clear();
});
addEventListener("pagehide", ({ persisted }) => {
  if (persisted) credentials.clear();
});
if (performance.getEntriesByType("navigation")[0]?.type !== "reload") {
  credentials.clear();
}

/**
 * The latest responses of the `me` and `status` endpoints, and the time of the last
 * status without a leader. member.js sets them.
 */
export const session = { me: null, status: null, leaderlessAt: -Infinity };

/** Return the latest known index of v2, or revision of v3. */
export const storeIndex = (root) => (session.status ?? session.me)[INDEX_TERMS[root]];

/** Return whether the member is known to have no leader. */
export const hasLostQuorum = () =>
  Boolean(session.status?.members) && !session.status.leader;

/** Return whether the member has no leader, and not just because of an election. */
export const isCutOff = () =>
  hasLostQuorum() && session.status.health.state === "critical";

/**
 * Return the headers for HTTP Basic authentication, by default with the stored login.
 */
export function basicAuthorization(login = credentials.get()) {
  if (!login) return {};
  const encoded = btoa(binaryOf(`${login.user}:${login.password}`));
  return { Authorization: `Basic ${encoded}` };
}

/** The window event that opens the sign-in form. Its `detail` is the reason. */
export const SIGN_IN_EVENT = "kvd-sign-in";

/** Open the sign-in form. */
export function promptSignIn(reason = "") {
  dispatchEvent(new CustomEvent(SIGN_IN_EVENT, { detail: reason }));
}

// For each call of `perUser`, its states by login name.
const userStates = [];

/** Return a getter for state that outlives a screen, and that only its user sees. */
export function perUser(create) {
  const states = new Map();
  userStates.push(states);
  return () => {
    const { login } = session.me;
    if (!states.has(login)) states.set(login, create());
    return states.get(login);
  };
}

/** Discard the `perUser` state of all logins, `except` for one. */
export function discardUserStates({ except } = {}) {
  for (const states of userStates) {
    for (const login of states.keys()) {
      if (login !== except) states.delete(login);
    }
  }
}
