import { binaryOf } from "../lib/bytes.js";
import { INDEX_TERMS } from "../lib/paths.js";

// The password and the v3 token are kept only for the lifetime of this tab.
const STORAGE_KEY = `kvd${location.pathname}`;

/** The stored `{user, password, token}`. `get` returns null if there are none. */
export const credentials = {
  get: () => JSON.parse(sessionStorage.getItem(STORAGE_KEY)),
  set: (login) => sessionStorage.setItem(STORAGE_KEY, JSON.stringify(login)),
  clear: () => sessionStorage.removeItem(STORAGE_KEY),
};

/** The latest responses of the `me` and `status` endpoints. member.js sets them. */
export const session = { me: null, status: null };

/** Return the latest known index of v2, or revision of v3. */
export const storeIndex = (root) => (session.status ?? session.me)[INDEX_TERMS[root]];

/** Return whether the member is known to have no leader. */
export const hasLostQuorum = () =>
  Boolean(session.status?.members) && !session.status.leader;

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

/** Return a getter for state that outlives a screen, but is new for another user. */
export function perUser(create) {
  let owner = null;
  let state = null;
  return () => {
    if (owner !== session.me.user) {
      owner = session.me.user;
      state = create();
    }
    return state;
  };
}
