// The sign-in form and the notice of an ended login, which replace the screen.

import { signIn } from "../data/member.js";
import { credentials, SIGN_IN_EVENT } from "../data/session.js";
import { html, useEventListener, useLayoutEffect, useState } from "../lib/preact.js";
import { Button } from "../widgets/controls.js";

const LOGIN_ENDED =
  "You were signed out, because your password was changed or your user was deleted.";

/** Return `{isOpen, reason, close}` for the form, which `promptSignIn` opens. */
export function useSignInPrompt(hash, me) {
  const [reason, setReason] = useState(null);
  const close = () => setReason(null);
  useEventListener(window, SIGN_IN_EVENT, ({ detail }) =>
    setReason((earlier) => earlier ?? detail),
  );
  // Navigation or a new login dismisses the form, unless there is nothing else to show.
  useLayoutEffect(() => {
    if (me) close();
  }, [hash]);
  useLayoutEffect(() => {
    // A user who has just become a guest must first learn why.
    if (me && !credentials.wereRejected) close();
  }, [me?.user]);
  useLayoutEffect(() => {
    if (me?.authentication === false) close();
  }, [me?.authentication]);
  return { isOpen: reason !== null, reason, close };
}

/** The form for a user name and a password. `reason` says why it has appeared. */
export function SignInForm({ reason, onDone }) {
  const [problem, setProblem] = useState(
    credentials.wereRejected ? LOGIN_ENDED : reason,
  );
  const [isWaiting, setWaiting] = useState(false);
  const continueAsGuest = () => {
    credentials.wereRejected = false;
    onDone();
  };
  const submit = async (event) => {
    event.preventDefault();
    if (isWaiting) return;
    setProblem("");
    setWaiting(true);
    const { user, password } = event.target.elements;
    try {
      await signIn({ user: user.value, password: password.value });
      onDone();
    } catch (error) {
      setProblem(error.message);
    } finally {
      setWaiting(false);
    }
  };
  const guestButton = html`
    <button type="button" class="button plain" onClick=${continueAsGuest}>
      Continue as a guest
    </button>`;
  return html`
    <main class="screen" id="sign-in" aria-label="Sign in">
      <form onSubmit=${submit}>
        <h1>Sign in</h1>
        <p class="dim">
          This cluster requires authentication.
          Your password is kept only until you leave this page.
        </p>
        <label>
          User name
          <input class="input" name="user" autocomplete="username" required autofocus />
        </label>
        <label>
          Password
          <input
            class="input"
            name="password"
            type="password"
            autocomplete="current-password"
          />
        </label>
        <p class="problem" role="alert">${problem}</p>
        <button class="button" aria-disabled=${isWaiting} aria-live="polite">
          ${isWaiting ? "Signing in…" : "Sign in"}
        </button>
        ${credentials.wereRejected && guestButton}
      </form>
    </main>`;
}

/** The notice that a guard in front of the member has denied `query`. */
export const AccessDenied = ({ query }) => html`
  <main class="screen" id="sign-in" aria-label="Access denied">
    <form>
      <h1>Access denied</h1>
      <p role="alert">
        Your login to this site may have ended. To keep unsaved edits, leave this tab
        open and log in again in another one.
      </p>
      <a class="button" href=${location.href} target="_blank">Open a new tab</a>
      <${Button} disabled=${query.isRefreshing} onClick=${query.refresh}>Try again<//>
    </form>
  </main>`;
