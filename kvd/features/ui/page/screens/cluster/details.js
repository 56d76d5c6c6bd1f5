import { format } from "../../lib/format.js";
import { html } from "../../lib/preact.js";
import { Table } from "../../widgets/table.js";
import { milliseconds } from "./charts.js";
import { MINUTE, stretch } from "./time-range.js";

const STATES = {
  unreachable: ["unreachable", "gone"],
  leader: ["leader", "lead"],
  follower: ["follower", ""],
  learner: ["learner", ""],
  starting: ["starting", ""],
  leaderless: ["no leader", ""],
};

function State({ state, since, catching_up: catching, leader }) {
  const [word, look] = STATES[
    state === "follower" && !leader ? "leaderless" : state
  ] ?? [state, ""];
  const title = since ? `Since ${format.moment(since)}` : null;
  return html`<span class=${`tag ${look}`} title=${title}>${word}</span>
    ${catching && html` <span class="dim">${format.number(catching.done)} of ${format.number(catching.of)} entries</span>`}`;
}

const time = (value) => (value == null ? "" : milliseconds(value).join(" "));

const COLUMNS = [
  ["Version", ({ version }) => version],
  ["Applied", ({ applied }) => format.number(applied)],
  ["Lag", ({ lag }) => format.number(lag)],
  ["fsync", ({ fsync_ms: fsync }) => time(fsync)],
  ["Round trip", ({ round_trip_ms: trip }) => time(trip)],
  ["Watches", ({ watches }) => format.number(watches)],
  ["Memory", ({ memory }) => format.bytes(memory)],
  ["Disk free", ({ disk_free: free }) => format.bytes(free)],
  ["Uptime", ({ uptime }) => format.duration(uptime)],
];

export function Members({ members, leader }) {
  const rows = members.map((member) => [
    html`<b>${member.name}</b> <span class="dim mono">${member.address}</span>`,
    html`<${State} ...${member} leader=${leader} />`,
    ...COLUMNS.map(([, text]) => text(member)),
  ]);
  const names = ["Member", "State", ...COLUMNS.map(([name]) => name)];
  return html`<${Table} label="Members" words=${2} names=${names} rows=${rows} />`;
}

const ClusterEvent = ({ time, text }) => html`<li>
  <a href=${stretch(time - 5 * MINUTE, time + 5 * MINUTE)} title="Zoom to this time"><time>${format.when(time)}</time></a>
  <span>${text}</span>
</li>`;

// Writes fail when the v3 store reaches its quota. A negative quota means no limit.
const StoreSize = ({ size, quota }) =>
  quota > 0
    ? html`${format.bytes(size)} of ${format.bytes(quota)}
        <meter aria-label="Quota used" value=${size / quota} low="0.8" high="0.95" optimum="0" />`
    : format.bytes(size);

export function Aside({ cluster: { health, findings, events, cluster } }) {
  const facts = [
    ["ID", html`<span class="mono">${cluster.id}</span>`],
    ["Keys", format.number(cluster.keys)],
    ["v2 index", format.number(cluster.index)],
    ["v3 revision", format.number(cluster.revision)],
    [
      "Last backup",
      cluster.backup &&
        (cluster.backup.last ? format.when(cluster.backup.last) : "none yet"),
    ],
    ["Backup lag", cluster.backup && `${Math.round(cluster.backup.lag / 1000)} s`],
    ["v3 store", html`<${StoreSize} ...${cluster} />`],
    ["Version", `kvd ${cluster.version}, etcd ${cluster.etcd_version}`],
  ];
  const fact = ([name, value]) =>
    value && [html`<dt>${name}</dt>`, html`<dd>${value}</dd>`];
  return html`<aside class="aside scroll" aria-label="Warnings and cluster events">
    ${
      findings.length > 0 &&
      html`<section>
      <h2>${health.state === "critical" ? "Recommended actions" : "Warnings"}</h2>
      <ul class="advice">
        ${findings.map(({ level, title, text }) => html`<li class=${level === "problem" ? "bad" : ""}><b>${title}</b>${text}</li>`)}
      </ul>
    </section>`
    }
    <section>
      <h2>Cluster events</h2>
      ${
        events.length > 0
          ? html`<ol class="cluster-events">${events.map((event) => html`<${ClusterEvent} ...${event} />`)}</ol>`
          : html`<p class="dim">No events in this time range.</p>`
      }
    </section>
    <section>
      <h2>Cluster</h2>
      <dl class="facts">${facts.map(fact)}</dl>
    </section>
  </aside>`;
}
