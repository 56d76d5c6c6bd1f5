import { ApiError } from "./http.js";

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
