import { api } from "../data/http.js";
import { credentials } from "../data/session.js";
import { html, useState } from "../lib/preact.js";

export function SignIn({ reason, done }) {
  const [problem, setProblem] = useState(reason);
  const submit = async (event) => {
    event.preventDefault();
    const { user, password } = event.target.elements;
    credentials.set(user.value, password.value);
    try {
      done(await api("me"));
    } catch (error) {
      credentials.clear();
      setProblem(error.message);
    }
  };
  return html`<main class="screen" id="sign-in" aria-label="Sign in">
    <form onSubmit=${submit}>
      <h1>Sign in</h1>
      <p class="dim">This cluster requires authentication. Your password is kept only until you close this tab.</p>
      <label>User name<input class="input" name="user" autocomplete="username" required autofocus /></label>
      <label>Password<input class="input" name="password" type="password" autocomplete="current-password" /></label>
      <p class="problem" role="alert">${problem}</p>
      <button class="button">Sign in</button>
    </form>
  </main>`;
}
