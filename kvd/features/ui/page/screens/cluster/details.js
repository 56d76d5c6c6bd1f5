import { hasLostQuorum } from "../../data/session.js";
import { format } from "../../lib/format.js";
import { link } from "../../lib/paths.js";
import { html } from "../../lib/preact.js";
import { Facts, Table } from "../../widgets/table.js";
import { milliseconds } from "./metrics.js";
import { fixedRangeLink, MINUTE } from "./time-range.js";

const STATE_CLASSES = {
  leader: "tag lead",
  unreachable: "tag gone",
  unstarted: "tag gone",
};
const EVENT_ZOOM_MS = 5 * MINUTE;

// The order of the Clients screen that shows who causes each topic of findings.
const CLIENT_ORDERS = { quota: "written_bytes", space: "written_bytes", limits: "cpu" };

const formatLatency = (ms) => (ms == null ? "" : milliseconds(ms).join(" "));

const COLUMNS = {
  Applied: (member) => format.number(member.applied),
  Lag: (member) => format.number(member.lag),
  fsync: (member) => formatLatency(member.fsync_ms),
  "Round trip": (member) => formatLatency(member.round_trip_ms),
  Watches: (member) => format.number(member.watches),
  Memory: (member) => format.bytes(member.memory),
  "Disk free": (member) => format.bytes(member.disk_free),
  Uptime: (member) => format.duration(member.uptime),
  Version: ({ version }) => version && html`<span class="version">${version}</span>`,
};

const CatchUp = ({ done, of: total }) => html`
  <span class="dim"> ${format.number(done)} of ${format.number(total)} entries</span>`;

function MemberState({ member }) {
  const { state, since, catching_up: progress } = member;
  const title = since ? `Since ${format.moment(since)}` : null;
  const isLeaderless =
    state === "leaderless" || (state === "follower" && hasLostQuorum());
  return html`
    <span class=${STATE_CLASSES[state] ?? "tag"} title=${title}>
      ${isLeaderless ? "no leader" : state}
    </span>
    ${progress && html`<${CatchUp} ...${progress} />`}`;
}

/** A table with the state and the latest metrics of each member. */
export function Members({ members }) {
  const headings = ["Member", "State", ...Object.keys(COLUMNS)];
  const rows = members.map((member) => [
    html`<b>${member.name}</b> <span class="dim mono">${member.address}</span>`,
    html`<${MemberState} member=${member} />`,
    ...Object.values(COLUMNS).map((formatCell) => formatCell(member)),
  ]);
  return html`
    <${Table} label="Members" headings=${headings} textColumns=${2} rows=${rows} />`;
}

function ClientsLink({ about }) {
  const sort = CLIENT_ORDERS[about];
  const text = sort === "cpu" ? "Show the heaviest clients" : "Show who writes most";
  return sort && html`<a href=${link.clients({ sort })}>${text}</a>`;
}

function Findings({ findings, health }) {
  if (!findings.length) return null;
  const renderFinding = ({ level, about, title, text }) => html`
    <li class=${level === "problem" ? "bad" : ""}>
      <b>${title}</b>${text}<${ClientsLink} about=${about} />
    </li>`;
  return html`
    <section>
      <h2>${health.state === "critical" ? "Recommended actions" : "Warnings"}</h2>
      <ul class="advice">${findings.map(renderFinding)}</ul>
    </section>`;
}

function ClusterEvents({ events }) {
  if (!events.length) return html`<p class="dim">No events in this time range.</p>`;
  const items = events.map(({ time, text }) => {
    const href = fixedRangeLink(time - EVENT_ZOOM_MS, time + EVENT_ZOOM_MS);
    return html`
      <li>
        <a href=${href} title="Zoom to this time"><time>${format.when(time)}</time></a>
        <span>${text}</span>
      </li>`;
  });
  return html`<ol class="cluster-events">${items}</ol>`;
}

/** The live data of both APIs. A negative quota means that there is no limit. */
function StoreSize({ size, quota }) {
  if (!quota || quota < 0) return format.bytes(size);
  const used = size / quota;
  return html`
    ${format.bytes(size)} of ${format.bytes(quota)}
    <meter aria-label="Quota used" value=${used} low="0.8" high="0.95" optimum="0" />`;
}

function ClusterFacts({ cluster }) {
  const { backup } = cluster;
  const facts = [
    ["ID", html`<span class="mono">${cluster.id}</span>`],
    ["Keys", format.number(cluster.keys)],
    ["v2 index", format.number(cluster.index)],
    ["v3 revision", format.number(cluster.revision)],
    ["Last backup", backup && (backup.last ? format.when(backup.last) : "none yet")],
    ["Backup lag", backup && `${Math.round(backup.lag / 1000)} s`],
    ["Live data", html`<${StoreSize} size=${cluster.size} quota=${cluster.quota} />`],
    ["Version", `kvd ${cluster.version}, etcd ${cluster.etcd_version}`],
  ];
  return html`<${Facts} facts=${facts} />`;
}

/** The sidebar for a response of the `cluster` endpoint. */
export function ClusterSidebar({ cluster: { health, findings, events, cluster } }) {
  return html`
    <aside class="aside scroll" aria-label="Warnings and cluster events">
      <${Findings} findings=${findings} health=${health} />
      <section>
        <h2>Cluster events</h2>
        <${ClusterEvents} events=${events} />
      </section>
      <section>
        <h2>Cluster</h2>
        <${ClusterFacts} cluster=${cluster} />
      </section>
    </aside>`;
}
