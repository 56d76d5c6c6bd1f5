// The app: header, current screen and footer. Shareable state is kept in the URL fragment.
import { api, credentials, session, sleep } from "./api.js";
import { Find } from "./find.js";
import { decodePath, format, setClock, topOf } from "./format.js";
import {
  Icon,
  go,
  html,
  keyboard,
  render,
  useCallback,
  useEffect,
  useKeys,
  useLayoutEffect,
  useMemo,
  useNow,
  useRef,
  useState,
} from "./parts.js";
import { screens } from "./shell.js";
import "./keys.js";
import "./cluster.js";
import "./events.js";
import "./leases.js";
import "./clients.js";

const CHANGES_MS = 10 * 60 * 1000;
const STATUS_MS = 1000;
const SILENCE_MS = 10_000;

// "#/keys/a/b?c=d" -> {name: "keys", root: "v2", path: "/a/b", params: {c: "d"}}
// Without a path, the root is `home`, the API that has the user's keys.
function readRoute(hash, home) {
  const [, name, path, query] = /^#\/([^/?]*)([^?]*)\??(.*)$/.exec(hash) ?? [
    "",
    "keys",
    "",
    "",
  ];
  const pairs = query.split("&").filter(Boolean);
  const params = Object.fromEntries(
    pairs.map((pair) => /^([^=]*)=?(.*)$/s.exec(pair).slice(1).map(decodePath)),
  );
  if (name === "v3")
    return { name: "keys", root: "v3", path: decodePath(path.slice(1)), params };
  return path
    ? { name, root: "v2", path: decodePath(path).replace(/(.)\/$/s, "$1"), params }
    : { name, root: home, path: topOf(home), params };
}

function useHash() {
  const [hash, setHash] = useState(location.hash);
  useLayoutEffect(() => {
    const update = () => setHash(location.hash);
    addEventListener("hashchange", update);
    return () => removeEventListener("hashchange", update);
  }, []);
  return hash;
}

const scheme = matchMedia("(prefers-color-scheme: dark)");
const theme = document.documentElement.dataset;
if (localStorage.getItem("kvd-theme")) theme.theme = localStorage.getItem("kvd-theme");

function Theme() {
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

function Health({ status }) {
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

function Changes({ me, until, setUntil }) {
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

function UserMenu({ me, signOut, signIn }) {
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

function SignIn({ reason, done }) {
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

const GENERAL = [
  ["/", "go to a key"],
  ["?", "help"],
];

function Help({ close }) {
  const dialog = useRef(null);
  const [on, setOn] = useState(keyboard.on);
  useEffect(() => dialog.current.showModal(), []);
  const turn = () => {
    keyboard.on = !on;
    setOn(!on);
  };
  const rows = [
    ...GENERAL,
    ...screens.map(({ hotkey, title }) => [`g ${hotkey}`, title]),
  ];
  const part = (title, keys) => html`<section>
    <h2>${title}</h2>
    <dl>
      ${keys.map(([key, does]) => [html`<dt>${key.split(" ").map((name) => html`<kbd>${name}</kbd> `)}</dt>`, html`<dd>${does}</dd>`])}
    </dl>
  </section>`;
  return html`<dialog ref=${dialog} class="help" aria-label="Keyboard shortcuts" onClose=${close}>
    ${part("Global", rows)} ${screens.filter(({ keys }) => keys?.length).map(({ title, keys }) => part(title, keys))}
    <footer>
      <label><input type="checkbox" checked=${on} onChange=${turn} /> Enable keyboard shortcuts</label>
      <button class="button" onClick=${() => dialog.current.close()}>Close</button>
    </footer>
  </dialog>`;
}

// If the member is unreachable, keep the page and link to the other members.
function UnreachableBanner({ me, since, others }) {
  const now = useNow();
  const name = me?.member ?? "This member";
  return html`<p class="gone-strip" role="status">
    <b>${name} has been unreachable for ${format.duration(Math.max(1, Math.round((now - since) / 1000)))}.</b>
    ${others.length > 0 && " Try another member: "}
    ${others.map(({ name: other, url }) => html`<a href=${`${url}/ui/${location.hash}`}>${other}</a> `)}
  </p>`;
}

function useOthers(me) {
  const [others, setOthers] = useState([]);
  useEffect(() => {
    if (!me) return undefined;
    const ask = async () => {
      const { members } = await api("cluster");
      const reachable = members.filter(
        (member) => member.id !== me.member_id && member.client_urls?.length,
      );
      setOthers(
        reachable.map(({ name, client_urls: [url] }) => ({
          name,
          url: url.replace(/\/$/, ""),
        })),
      );
    };
    const timer = setTimeout(() => ask().catch(() => {}), 2000);
    return () => clearTimeout(timer);
  }, [me]);
  return others;
}

function Footer({ me, status, live }) {
  const hint = ([key, does]) =>
    html`<span>${key.split(" ").map((name) => html`<kbd>${name}</kbd> `)}${does}</span>`;
  const [title, field] =
    me.default_api === "v3" ? ["Revision", "revision"] : ["Index", "index"];
  return html`<footer class="foot">
    <span>Connected to <b>${me.member}</b>${me.proxy_address && ` through a proxy at ${me.proxy_address}`}</span>
    <span>${title} <b>${format.number(status?.[field] ?? me[field])}</b></span>
    <span>${live}</span>
    <span class="keys-help">${
      keyboard.on &&
      [
        ["/", "go to a key"],
        ["j k", "move"],
        ["w", "watch"],
        ["?", "help"],
      ].map(hint)
    }</span>
  </footer>`;
}

function App() {
  const hash = useHash();
  const [me, showMe] = useState(null);
  const setMe = (who) => showMe((session.me = who));
  const home = me?.default_api ?? "v2";
  const route = useMemo(() => readRoute(hash, home), [hash, home]);
  const [status, setStatus] = useState(null);
  const [gone, setGone] = useState(null);
  const [signing, setSigning] = useState(null);
  const [until, setUntil] = useState(0);
  const [help, setHelp] = useState(false);
  const others = useOthers(me);

  const look = useCallback(async () => {
    try {
      const answer = await api("me");
      setClock(answer.time);
      setMe(answer);
      setGone(null);
    } catch (error) {
      if (error.code === "no-response") setGone((since) => since ?? Date.now());
      if (error.code !== "sign-in") setTimeout(look, 2000);
    }
  }, []);

  useEffect(() => {
    look();
    const ask = ({ detail }) => setSigning((reason) => reason ?? detail ?? "");
    addEventListener("kvd-sign-in", ask);
    return () => removeEventListener("kvd-sign-in", ask);
  }, []);

  const there = me !== null && signing === null;
  useEffect(() => {
    if (!there) return undefined;
    let stopped = false;
    const poll = async () => {
      try {
        const latest = await api(
          "status",
          {},
          { signal: AbortSignal.timeout(SILENCE_MS) },
        );
        if (stopped) return;
        setStatus((session.status = latest));
        setGone(null);
        if (latest.access !== session.me.access) await look();
      } catch {
        setGone((since) => since ?? Date.now());
      }
    };
    const run = async () => {
      for (; !stopped; await sleep(STATUS_MS)) if (!document.hidden) await poll();
    };
    run();
    return () => (stopped = true);
  }, [there]);

  useEffect(() => {
    const timer = until && setTimeout(() => setUntil(0), until - Date.now());
    return () => clearTimeout(timer);
  }, [until]);

  useKeys({
    "?": () => setHelp(true),
    "/": () => document.querySelector(".find input")?.focus(),
    ...Object.fromEntries(
      screens.map(({ name, hotkey }) => [`g ${hotkey}`, () => go(`#/${name}`)]),
    ),
  });

  const screen = screens.find(({ name }) => name === route.name) ?? screens[0];
  const place =
    screen.name === "keys" && route.path.length > 1 ? route.path : screen.title;
  useEffect(() => {
    document.title = [place, me?.title, "kvd"].filter(Boolean).join(" · ");
  }, [place, me]);
  // Navigating away dismisses the sign-in form.
  useEffect(() => setSigning((reason) => (me ? null : reason)), [hash]);

  if (!me && signing === null)
    return gone && html`<${UnreachableBanner} since=${gone} others=${others} />`;
  const signedIn = (who) => {
    setMe(who);
    setSigning(null);
  };
  const signOut = () => {
    credentials.clear();
    setUntil(0);
    look();
  };
  return html`
    <header class=${until ? "bar changing" : "bar"}>
      <a class="mark" href="#/keys">kvd</a><span class="title">${me?.title}</span>
      <nav class="tabs" aria-label="Screens">
        ${screens.map(
          ({ name, title }) =>
            html`<a href=${`#/${name}`} aria-current=${name === screen.name ? "page" : null}>${title}</a>`,
        )}
      </nav>
      ${
        me && [
          html`<${Find} root=${route.root} roots=${me.roots} />`,
          html`<${Health} status=${gone ? null : status} />`,
          html`<div class="account">
          <${Changes} me=${me} until=${until} setUntil=${setUntil} />
          <${UserMenu} me=${me} signOut=${signOut} signIn=${setSigning} />
        </div>`,
        ]
      }
      <${Theme} />
    </header>
    ${
      signing === null
        ? html`<${screen.component} key=${`${screen.name} ${me.user} ${JSON.stringify(me.read)} ${me.serving}`} route=${route} me=${me} status=${status} allowed=${until > 0} />`
        : html`<${SignIn} reason=${signing} done=${signedIn} />`
    }
    ${me ? html`<${Footer} me=${me} status=${status} live=${gone ? "Disconnected" : status ? "Live" : "Connecting"} />` : html`<footer class="foot" />`}
    ${gone && html`<${UnreachableBanner} me=${me} since=${gone} others=${others} />`}
    ${help && html`<${Help} close=${() => setHelp(false)} />`}
  `;
}

const page = document.getElementById("page");
page.replaceChildren();
render(html`<${App} />`, page);
