// The Clients screen: the heaviest clients of the member that serves the page.

import { usePolled } from "../data/query.js";
import { format } from "../lib/format.js";
import { html, useState } from "../lib/preact.js";
import { registerScreen } from "../lib/screens.js";
import { Waiting } from "../widgets/status.js";
import { Table } from "../widgets/table.js";

const RANKED = {
  cpu: "CPU",
  memory_bytes: "Memory",
  requests_per_second: "Requests/s",
  watchers: "Watchers",
};
const NAMES = ["Client", ...Object.values(RANKED), "Connections", "Throttled", "Shed"];

const clientRow = (client) => [
  client.name,
  `${(100 * client.cpu).toFixed(1)} %`,
  format.bytes(client.memory_bytes),
  client.requests_per_second.toFixed(1),
  ...[client.watchers, client.connections, client.throttled, client.shed].map(
    format.number,
  ),
];

function Ranking({ seconds, clients, sort }) {
  if (!seconds) return html`<p class="dim">Measuring…</p>`;
  const rows = [...clients].sort((a, b) => b[sort] - a[sort]).map(clientRow);
  return html`<${Table} label="Heaviest clients" textColumns=${1} headings=${NAMES} rows=${rows} />`;
}

function Clients({ me }) {
  const [sort, setSort] = useState("cpu");
  const { found, problem } = usePolled("clients", {}, me.user);
  return html`<main class="screen report" id="clients" aria-label="Clients">
    <div class="now scroll">
      <header class="headline">
        <h1>Heaviest clients of ${me.member}</h1>
        <select class="input" aria-label="Sort by" onChange=${(event) => setSort(event.target.value)}>
          ${Object.entries(RANKED).map(([field, name]) => html`<option value=${field}>Sort by ${name}</option>`)}
        </select>
      </header>
      ${found ? html`<${Ranking} ...${found} sort=${sort} />` : problem ? html`<p role="alert">${problem.message}</p>` : html`<${Waiting} />`}
    </div>
  </main>`;
}

registerScreen({ name: "clients", title: "Clients", hotkey: "t", component: Clients });
