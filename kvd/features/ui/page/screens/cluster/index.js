// The Cluster screen: the health summary, state histories, charts and members.

import { clusterSource, presentSource } from "../../data/member.js";
import { useLastData, useQuery } from "../../data/query.js";
import { format } from "../../lib/format.js";
import { navigate } from "../../lib/paths.js";
import { html, useMemo } from "../../lib/preact.js";
import { ChoiceLink } from "../../widgets/controls.js";
import { useShortcuts } from "../../widgets/keyboard.js";
import { Failure, Waiting } from "../../widgets/status.js";
import { Charts } from "./charts.js";
import { ClusterSidebar, Members } from "./details.js";
import { ChartTable } from "./metrics.js";
import { parseRange, RANGES, recentRangeLink } from "./time-range.js";

const RANGE_SHORTCUTS = Object.fromEntries(
  RANGES.map(({ name }, position) => [
    position + 1,
    () => navigate(recentRangeLink(name)),
  ]),
);

const describeLeader = ({ name, since, term }) =>
  `${name} has been the leader since ${format.minute(since)} (term ${term}).`;

function HealthSummary({ health, leader, range }) {
  const sentences = [health.advice, leader?.since && describeLeader(leader)];
  const renderRange = ({ name, title }) => html`
    <${ChoiceLink} href=${recentRangeLink(name)} isCurrent=${name === range.last}>
      ${title}
    <//>`;
  return html`
    <header class="headline">
      <div aria-live="polite">
        <h1 class=${health.state}>${health.title}</h1>
        <p>${sentences.filter(Boolean).join(" ")}</p>
      </div>
      <nav class="choice" aria-label="Time range">${RANGES.map(renderRange)}</nav>
    </header>`;
}

const Overview = ({ cluster, endsNow, range }) => html`
  <${HealthSummary} health=${cluster.health} leader=${cluster.leader} range=${range} />
  <${Charts} cluster=${cluster} endsNow=${endsNow} />
  <${Members} members=${cluster.members} />
  <${ChartTable} series=${cluster.series} />`;

/** Charts of a long range are reloaded rarely, so all else comes from newer data. */
function withPresent(data, present) {
  if (!data || !present || present.cluster.now < data.cluster.now) return data;
  const { from, to, series, events, state_histories: histories } = data.cluster;
  const past = { from, to, series, events, state_histories: histories };
  return { ...data, cluster: { ...present.cluster, ...past } };
}

function Cluster({ route }) {
  const range = useMemo(() => parseRange(route.params), [route]);
  const lengthMs = RANGES.find(({ name }) => name === range.last)?.ms;
  const query = useQuery(clusterSource({ ...range, lengthMs }));
  const present = useQuery(presentSource);
  const data = withPresent(useLastData(query, "cluster"), present.data);
  useShortcuts(RANGE_SHORTCUTS);
  return html`
    <main class="screen" id="cluster" aria-label="Cluster">
      <div class="now scroll">
        <${Failure} feeds=${[query, present]} />
        ${!data && !query.error && html`<${Waiting} />`}
        ${data && html`<${Overview} ...${data} range=${range} />`}
      </div>
      ${data && html`<${ClusterSidebar} cluster=${data.cluster} />`}
    </main>`;
}

/** The Screen for "#/cluster". */
export const clusterScreen = {
  name: "cluster",
  title: "Cluster",
  hotkey: "c",
  component: Cluster,
  keys: RANGES.map(({ title }, position) => [String(position + 1), `show ${title}`]),
};
