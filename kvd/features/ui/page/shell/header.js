import { credentials } from "../data/session.js";
import { format } from "../lib/format.js";
import { html, useNow, useState } from "../lib/preact.js";
import { Icon } from "../widgets/controls.js";

const CHANGES_MS = 10 * 60 * 1000;

const scheme = matchMedia("(prefers-color-scheme: dark)");
const theme = document.documentElement.dataset;
if (localStorage.getItem("kvd-theme")) theme.theme = localStorage.getItem("kvd-theme");

export function Theme() {
  const [dark, setDark] = useState(
    theme.theme ? theme.theme === "dark" : scheme.matches,
  );
  const turn = () => {
    theme.theme = dark ? "light" : "dark";
    localStorage.setItem("kvd-theme", theme.theme);
    setDark(!dark);
  };
  return html`<button class="button plain wide" title="Toggle dark mode" aria-label="Dark mode" aria-pressed=${dark} onClick=${turn}>
    <${Icon} name="theme" />
  </button>`;
}

export function Health({ status }) {
  if (!status?.members) return null;
  const { members, healthy, leader, health } = status;
  const look =
    { critical: "health critical", warning: "health warning" }[health?.state] ??
    "health";
  return html`<a class=${look} href="#/cluster" title=${health?.title}>
    <span class="dots" aria-hidden="true">${Array.from({ length: members }, (_, at) => html`<i class=${at < healthy ? "" : "gone"}></i>`)}</span>
    <span>${leader ? `${healthy} of ${members} healthy` : `${healthy} of ${members}, no leader`}</span>
  </a>`;
}

export function EditSwitch({ me, until, setUntil }) {
  const seconds = Math.round((until - useNow()) / 1000);
  if (me.ui !== "edit" || !me.may_write) {
    return html`<span class="button plain wide" title="Editing is disabled"><${Icon} name="lock" />Read-only</span>`;
  }
  if (until) {
    return html`<button class="button" onClick=${() => setUntil(0)} title="Switch back to read-only mode">
      Writable for ${format.duration(seconds > 60 ? Math.ceil(seconds / 60) * 60 : Math.max(0, seconds))}
    </button>`;
  }
  return html`<button class="button" popovertarget="allow" title="Enable editing">
      <${Icon} name="lock" />Read-only
    </button>
    <div popover id="allow" class="panel">
      <p>The web UI is read-only until you enable editing.</p>
      <button class="button" onClick=${() => setUntil(Date.now() + CHANGES_MS)}>Enable editing for 10 minutes</button>
    </div>`;
}

export function UserMenu({ me, signOut, signIn }) {
  if (me.auth_method === "certificate" || me.auth_method === "host") {
    const label =
      me.auth_method === "host" ? me.user : `${me.user} (client certificate)`;
    return html`<span class="user dim" title=${label}>${label}</span>`;
  }
  if (me.user && credentials.get()) {
    return html`<button class="button plain" popovertarget="who"><span class="user">${me.user}</span></button>
      <div popover id="who" class="panel"><button class="button" onClick=${signOut}>Sign out</button></div>`;
  }
  return me.authentication
    ? html`<button class="button" onClick=${() => signIn("")}>Sign in</button>`
    : null;
}
