// The top bar: the screens, the search field, the cluster's health and the user.

import { signOut } from "../data/member.js";
import { credentials, hasLostQuorum, promptSignIn } from "../data/session.js";
import { format } from "../lib/format.js";
import { html, useLayoutEffect, useNow, useState, useTimer } from "../lib/preact.js";
import { Button, Icon } from "../widgets/controls.js";
import { Find } from "./find.js";

const EDIT_MINUTES = 10;
const EDIT_MS = EDIT_MINUTES * 60_000;
const THEME_STORAGE_KEY = "kvd-theme";
const HEALTH_CLASSES = { critical: "health critical", warning: "health warning" };

/**
 * Return the switch that allows editing. It resets after a while, or for another user.
 */
export function useEditMode(me) {
  const [endsAt, setEndsAt] = useState(null);
  const disable = () => setEndsAt(null);
  const timer = useTimer(disable, EDIT_MS);
  const enable = () => {
    setEndsAt(Date.now() + EDIT_MS);
    timer.restart();
  };
  useLayoutEffect(disable, [me?.user]);
  return { isEnabled: endsAt !== null, endsAt, enable, disable };
}

function ThemeSwitch() {
  const [theme, setTheme] = useState(() => localStorage.getItem(THEME_STORAGE_KEY));
  useLayoutEffect(() => {
    if (!theme) return;
    document.documentElement.dataset.theme = theme;
    localStorage.setItem(THEME_STORAGE_KEY, theme);
  }, [theme]);
  const isDark = theme
    ? theme === "dark"
    : matchMedia("(prefers-color-scheme: dark)").matches;
  return html`
    <button
      class="button plain wide"
      title="Toggle dark mode"
      aria-label="Dark mode"
      aria-pressed=${isDark}
      onClick=${() => setTheme(isDark ? "light" : "dark")}
    >
      <${Icon} name="theme" />
    </button>`;
}

/** Return the trouble that a count of healthy members would misstate, if any. */
function clusterWideTrouble({ is_full: isFull }) {
  if (hasLostQuorum()) return "No leader";
  return isFull ? "Quota reached" : null;
}

function HealthyCount({ members, healthy }) {
  const dots = Array.from(
    { length: members },
    (_, position) => html`<i class=${position < healthy ? "" : "gone"} />`,
  );
  return html`
    <span class="dots" aria-hidden="true">${dots}</span>
    <span>${healthy} of ${members} healthy</span>`;
}

function Health(status) {
  const { state, title } = status.health;
  return html`
    <a class=${HEALTH_CLASSES[state] ?? "health"} href="#/cluster" title=${title}>
      ${clusterWideTrouble(status) ?? html`<${HealthyCount} ...${status} />`}
    </a>`;
}

function EditCountdown({ endsAt, disable }) {
  const seconds = Math.max(0, Math.round((endsAt - useNow()) / 1000));
  const rounded = seconds > 60 ? Math.ceil(seconds / 60) * 60 : seconds;
  return html`
    <${Button} title="Switch back to read-only mode" onClick=${disable}>
      Writable for ${format.duration(rounded)}
    <//>`;
}

function EditSwitch({ me, editMode }) {
  const label = html`<${Icon} name="lock" />Read-only`;
  if (me.ui !== "edit" || !me.may_write) {
    const reason =
      me.ui === "edit"
        ? "You do not have permission to write keys."
        : "To allow it, start the member with --ui edit.";
    const title = `Editing is disabled. ${reason}`;
    return html`<span class="button plain wide" title=${title}>${label}</span>`;
  }
  if (editMode.isEnabled) return html`<${EditCountdown} ...${editMode} />`;
  return html`
    <${Button} popovertarget="allow" title="Enable editing">${label}<//>
    <div popover id="allow" class="panel">
      <p>The web UI is read-only until you enable editing.</p>
      <${Button} onClick=${editMode.enable}>
        Enable editing for ${EDIT_MINUTES} minutes
      <//>
    </div>`;
}

function UserMenu({ me }) {
  if (me.auth_method === "certificate" || me.auth_method === "host") {
    const label =
      me.auth_method === "host" ? me.user : `${me.user} (client certificate)`;
    return html`<span class="user dim" title=${label}>${label}</span>`;
  }
  // A password outlasts the authentication for which it was entered.
  const login = credentials.get();
  if (login) {
    return html`
      <button class="button plain" popovertarget="who">
        <span class="user">${login.user}</span>
      </button>
      <div popover id="who" class="panel">
        <${Button} onClick=${signOut}>Sign out<//>
      </div>`;
  }
  if (!me.authentication) return null;
  return html`<${Button} onClick=${() => promptSignIn()}>Sign in<//>`;
}

const Account = ({ me, editMode }) => html`
  <div class="account">
    <${EditSwitch} me=${me} editMode=${editMode} />
    <${UserMenu} me=${me} />
  </div>`;

/** The top bar. `me` and `status` are missing while they are unknown. */
export function Header({ screens, current, root, me, status, editMode }) {
  const renderTab = (screen) => html`
    <a
      key=${screen.name}
      href="#/${screen.name}"
      aria-current=${screen === current ? "page" : null}
    >
      ${screen.title}
    </a>`;
  return html`
    <header class=${editMode.isEnabled ? "bar changing" : "bar"}>
      <a class="mark" href="#/keys">kvd</a>
      <span class="title">${me?.title}</span>
      <nav class="tabs" aria-label="Screens">${screens.map(renderTab)}</nav>
      ${me && html`<${Find} root=${root} roots=${me.roots} />`}
      ${status?.members > 0 && html`<${Health} ...${status} />`}
      ${me && html`<${Account} me=${me} editMode=${editMode} />`}
      <${ThemeSwitch} />
    </header>`;
}
