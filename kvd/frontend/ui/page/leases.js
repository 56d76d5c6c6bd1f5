// The Leases screen: v3 leases, and locks with their holders and waiters.
import { format, html, link, registerScreen, usePolled, useState } from "./shell.js";
import { Table } from "./cluster.js";
import { Waiting } from "./keys.js";

const TYPING_MS = 250;

const keyLink = (key, text = key) => html`<a class="mono" href=${link.keys("v3", key)}>${text}</a>`;
const rest = (count) => count > 0 && html`<div class="dim">and ${format.number(count)} more</div>`;
const contender = ({ key, lease, value }) => html`<div>${keyLink(key, lease)} <span class="dim">${value}</span></div>`;

function lockRow({ name, count, queue: [holder, ...waiters] }) {
  return [
    keyLink(`${name}/`, name),
    holder ? contender(holder) : "Too many keys to determine",
    holder && [waiters.map(contender), rest(count - 1 - waiters.length)],
    format.number(count - 1),
    format.number(holder?.revision),
  ];
}

const leaseRow = ({ id, keys, count, owner, ttl, granted }) => [
  html`<span class="mono">${id}</span>`,
  [keys.map((key) => html`<div>${keyLink(key)}</div>`), rest(count - keys.length)],
  owner,
  format.duration(ttl),
  format.duration(granted),
];

function Lists({ leases, locks, count, more }) {
  const none = html`<p class="dim">None.</p>`;
  return html`<h2>Locks and elections</h2>
    ${locks.length
      ? html`<${Table} label="Locks" words=${3} names=${["Name", "Holder", "Next in line", "Waiters", "Fencing token"]} rows=${locks.map(lockRow)} />`
      : none}
    <h2>Leases</h2>
    ${leases.length
      ? html`<${Table} label="Leases" words=${3} names=${["ID", "Keys", "Owner", "Expires in", "Granted TTL"]} rows=${leases.map(leaseRow)} />`
      : none}
    ${rest(count - leases.length)}
    ${more && html`<p class="note">There are too many leases or locks to list them all.</p>`}`;
}

function Leases() {
  const [match, setMatch] = useState("");
  const { found, problem } = usePolled("leases", { root: "v3", match }, match, match ? TYPING_MS : 0);
  const label = "Filter by key or lease ID";
  return html`<main class="screen report" id="leases" aria-label="Leases">
    <div class="now scroll">
      <header class="verdict">
        <h1>Leases and locks</h1>
        <input class="input" type="search" placeholder=${label} aria-label=${label} onInput=${(event) => setMatch(event.target.value)} />
      </header>
      ${found ? html`<${Lists} ...${found} />` : problem ? html`<p role="alert">${problem.message}</p>` : html`<${Waiting} />`}
    </div>
  </main>`;
}

registerScreen({ name: "leases", title: "Leases", hotkey: "l", component: Leases });
