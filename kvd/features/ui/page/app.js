// The app: header, current screen and footer. Shareable state is kept in the URL fragment.

import { api, sleep } from "./data/http.js";
import { credentials, session } from "./data/session.js";
import { setClock } from "./lib/format.js";
import { navigate } from "./lib/paths.js";
import {
  html,
  render,
  useCallback,
  useEffect,
  useMemo,
  useState,
} from "./lib/preact.js";
import { screens } from "./lib/screens.js";
import { Find } from "./shell/find.js";
import { Footer, UnreachableBanner, useOthers } from "./shell/footer.js";
import { EditSwitch, Health, Theme, UserMenu } from "./shell/header.js";
import { Help } from "./shell/help.js";
import { readRoute, useHash } from "./shell/router.js";
import { SignIn } from "./shell/sign-in.js";
import { useShortcuts } from "./widgets/keyboard.js";

import "./screens/keys/index.js";
import "./screens/cluster/index.js";
import "./screens/events/index.js";
import "./screens/leases.js";
import "./screens/clients.js";

const STATUS_MS = 1000;
const SILENCE_MS = 10_000;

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

  useShortcuts({
    "?": () => setHelp(true),
    "/": () => document.querySelector(".find input")?.focus(),
    ...Object.fromEntries(
      screens.map(({ name, hotkey }) => [`g ${hotkey}`, () => navigate(`#/${name}`)]),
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
          <${EditSwitch} me=${me} until=${until} setUntil=${setUntil} />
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
    ${help && html`<${Help} screens=${screens} onClose=${() => setHelp(false)} />`}
  `;
}

const page = document.getElementById("page");
page.replaceChildren();
render(html`<${App} />`, page);
