import { api } from "../data/http.js";
import { format } from "../lib/format.js";
import { html, useEffect, useNow, useState } from "../lib/preact.js";
import { shortcuts } from "../widgets/keyboard.js";

// If the member is unreachable, keep the page and link to the other members.
export function UnreachableBanner({ me, since, others }) {
  const now = useNow();
  const name = me?.member ?? "This member";
  return html`<p class="gone-strip" role="status">
    <b>${name} has been unreachable for ${format.duration(Math.max(1, Math.round((now - since) / 1000)))}.</b>
    ${others.length > 0 && " Try another member: "}
    ${others.map(({ name: other, url }) => html`<a href=${`${url}/ui/${location.hash}`}>${other}</a> `)}
  </p>`;
}

export function useOthers(me) {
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

export function Footer({ me, status, live }) {
  const hint = ([key, does]) =>
    html`<span>${key.split(" ").map((name) => html`<kbd>${name}</kbd> `)}${does}</span>`;
  const [title, field] =
    me.default_api === "v3" ? ["Revision", "revision"] : ["Index", "index"];
  return html`<footer class="foot">
    <span>Connected to <b>${me.member}</b>${me.proxy_address && ` through a proxy at ${me.proxy_address}`}</span>
    <span>${title} <b>${format.number(status?.[field] ?? me[field])}</b></span>
    <span>${live}</span>
    <span class="keys-help">${
      shortcuts.areEnabled &&
      [
        ["/", "go to a key"],
        ["j k", "move"],
        ["w", "watch"],
        ["?", "help"],
      ].map(hint)
    }</span>
  </footer>`;
}
