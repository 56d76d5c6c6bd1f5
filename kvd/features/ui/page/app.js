// The application: the header, the current screen and the footer.

import { isGuardDenial, meSource, scopeOf, statusSource } from "./data/member.js";
import { useQuery } from "./data/query.js";
import { nameText } from "./lib/names.js";
import { navigate } from "./lib/paths.js";
import { html, render, useEffect, useMemo, useState } from "./lib/preact.js";
import { clientsScreen } from "./screens/clients.js";
import { clusterScreen } from "./screens/cluster/index.js";
import { eventsScreen } from "./screens/events/index.js";
import { historyScreen } from "./screens/history/index.js";
import { keysScreen } from "./screens/keys/index.js";
import { leasesScreen } from "./screens/leases.js";
import { Footer, Outage } from "./shell/footer.js";
import { Header, useEditMode } from "./shell/header.js";
import { Help } from "./shell/help.js";
import { useKeptFocus, useScrollRestoration } from "./shell/place.js";
import { readRoute, useHash } from "./shell/router.js";
import { AccessDenied, SignInForm, useSignInPrompt } from "./shell/sign-in.js";
import { useShortcuts } from "./widgets/keyboard.js";
import { Waiting } from "./widgets/status.js";

/**
 * @typedef {object} Screen
 * @property {string} name The route after "#/".
 * @property {string} title
 * @property {string} hotkey The key that opens the screen after "g".
 * @property {Function} component Gets `route`, `me` and `canEdit`. It renders again
 *   with every new status of the member.
 * @property {[string, string][]} [keys] Its shortcuts, with their descriptions.
 */

const SCREENS = [
  keysScreen,
  historyScreen,
  clusterScreen,
  eventsScreen,
  leasesScreen,
  clientsScreen,
];
const SCREEN_SHORTCUTS = Object.fromEntries(
  SCREENS.map(({ name, hotkey }) => [`g ${hotkey}`, () => navigate(`#/${name}`)]),
);

function useDocumentTitle(screen, route, me) {
  const place =
    screen === keysScreen && route.path.length > 1
      ? nameText(route.path)
      : screen.title;
  const title = [place, me?.title, "kvd"].filter(Boolean).join(" · ");
  useEffect(() => {
    document.title = title;
  }, [title]);
}

function Main({ screen, prompt, denied, route, me, canEdit }) {
  if (denied) return html`<${AccessDenied} query=${denied} />`;
  if (prompt.isOpen) {
    return html`<${SignInForm} reason=${prompt.reason} onDone=${prompt.close} />`;
  }
  if (!me) return html`<main class="now"><${Waiting} /></main>`;
  return html`
    <${screen.component}
      key=${scopeOf(me)}
      route=${route}
      me=${me}
      canEdit=${canEdit}
    />`;
}

function App() {
  const meQuery = useQuery(meSource);
  const me = meQuery.data;
  const statusQuery = useQuery(me && statusSource);
  const hash = useHash();
  const defaultRoot = me?.default_api ?? "v2";
  const route = useMemo(() => readRoute(hash, defaultRoot), [hash, defaultRoot]);
  const screen = SCREENS.find(({ name }) => name === route.name) ?? keysScreen;
  const prompt = useSignInPrompt(hash, me);
  const editMode = useEditMode(me);
  const [isHelpOpen, setHelpOpen] = useState(false);
  useDocumentTitle(screen, route, me);
  useScrollRestoration(hash);
  useKeptFocus();
  useShortcuts({ ...SCREEN_SHORTCUTS, "?": () => setHelpOpen(true) });

  const denied = meQuery.error && isGuardDenial(meQuery.error) && meQuery;
  // The main area already explains a denied request.
  const failed = [statusQuery, meQuery].find(
    (query) => query !== denied && (prompt.isOpen ? query.isRetrying : query.error),
  );
  const hasHistory = me?.roots.includes("v3") ?? true;
  const help = html`<${Help} screens=${SCREENS} onClose=${() => setHelpOpen(false)} />`;
  return html`
    <${Header}
      screens=${SCREENS.filter((it) => it !== historyScreen || hasHistory)}
      current=${screen}
      root=${route.root}
      me=${me}
      status=${failed ? null : statusQuery.data}
      editMode=${editMode}
    />
    <${Main}
      screen=${screen}
      prompt=${prompt}
      denied=${denied}
      route=${route}
      me=${me}
      canEdit=${editMode.isEnabled}
    />
    <${Footer} me=${me} isConnected=${!failed} />
    ${failed && html`<${Outage} query=${failed} me=${me} />`}
    ${isHelpOpen && help}`;
}

const page = document.getElementById("page");
page.replaceChildren();
render(html`<${App} />`, page);
