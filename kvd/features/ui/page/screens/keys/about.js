import { format } from "../../lib/format.js";
import { CLIENT_URL, link } from "../../lib/paths.js";
import { html, useEffect, useNow } from "../../lib/preact.js";
import { Command, shellQuote } from "../../widgets/controls.js";
import { isOutdated, lifetime } from "../../widgets/status.js";
import { inside } from "./entries.js";

function commands(root, path, dir) {
  if (root === "v3")
    return [`kvctl get ${dir ? "--prefix --keys-only " : ""}${shellQuote(path)}`];
  const address = CLIENT_URL + `v2/keys${link.keys(root, path).slice("#/keys".length)}`;
  return [
    `kvctl --api 2 ${dir ? "ls" : "get"} ${shellQuote(path)}`,
    `curl ${shellQuote(address)}`,
  ];
}

export function About({ root, path, entry, me, status, reload }) {
  const now = useNow();
  const isDue = isOutdated(entry, now);
  useEffect(() => {
    if (isDue) reload();
  }, [isDue, entry]);
  const point = root === "v3" ? "revision" : "index";
  const facts = [
    [`Modified ${point}`, format.number(entry.modified)],
    [`Created ${point}`, format.number(entry.created)],
    entry.version != null && ["Version", format.number(entry.version)],
    ["TTL", lifetime(entry, now) || (!entry.lease && !entry.dir && "none")],
    entry.lease && ["Lease", html`<span class="mono">${entry.lease}</span>`],
    entry.dir ? ["Contents", inside(entry)] : ["Size", format.bytes(entry.size)],
  ].filter((fact) => fact && fact[1]);
  const lost = status?.members && !status.leader;
  return html`<aside class="aside scroll">
    <section>
      <h2>${entry.dir ? "Directory details" : "Key details"}</h2>
      <dl class="facts">${facts.map(([name, value]) => [html`<dt>${name}</dt>`, html`<dd>${value}</dd>`])}</dl>
    </section>
    <section>
      <h2>Read consistency</h2>
      <p class="dim">
        ${entry.quorum && !lost ? "Linearizable" : "Serializable (local)"} read from ${me.member}, ${
          lost
            ? `as of ${format.clock(status.health?.since ?? entry.at)}. The cluster has no quorum, so this may be stale.`
            : `at ${point} ${format.number(entry.index)} (${format.clock(entry.at)}). ${entry.quorum ? "Confirmed by a quorum" : "It may be stale"}.`
        }
      </p>
      ${!entry.quorum && !lost && html`<p class="tools"><button class="button" onClick=${() => reload({ quorum: true })}>Read with quorum</button></p>`}
    </section>
    <section>
      <h2>Command line</h2>
      ${commands(root, path, entry.dir).map((text) => html`<${Command} text=${text} />`)}
    </section>
  </aside>`;
}
