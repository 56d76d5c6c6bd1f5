// The Cluster screen: the health summary, state histories, charts and members.

import { api } from "../../data/http.js";
import { format, memberTime } from "../../lib/format.js";
import { navigate } from "../../lib/paths.js";
import { html, useEffect, useState } from "../../lib/preact.js";
import { registerScreen } from "../../lib/screens.js";
import { useShortcuts } from "../../widgets/keyboard.js";
import { Waiting } from "../../widgets/status.js";
import { Charts } from "./charts.js";
import { ClusterSidebar, Members } from "./details.js";
import { ChartTable } from "./metrics.js";
import { MINUTE, RANGES, readRange, recentRangeLink } from "./time-range.js";

// Poll the cluster endpoint for a time range: {cluster, problem}.
function useCluster(params, health) {
  const [answer, setAnswer] = useState({});
  const key = `${params.last} ${params.from} ${params.to}`;
  useEffect(() => {
    const controller = new AbortController();
    const { last, ...range } = readRange(params);
    const length = last
      ? RANGES.find(({ name }) => name === last).ms
      : range.to - range.from;
    let timer;
    let since = 0;
    const ask = async () => {
      clearTimeout(timer);
      const asked = last ? { from: Math.max(since, memberTime() - length) } : range;
      try {
        const cluster = await api("cluster", asked, { signal: controller.signal });
        // Show a new cluster from its start time.
        const known = cluster.state_histories.flatMap(({ spans }) =>
          spans.filter(({ state }) => state !== "unknown"),
        );
        const first = Math.min(cluster.to - MINUTE, ...known.map((span) => span.from));
        if (last && !since && first > cluster.from) {
          since = first;
          return ask();
        }
        setAnswer({ cluster, live: Boolean(last) });
      } catch (problem) {
        if (controller.signal.aborted) return;
        setAnswer((before) => ({ ...before, problem }));
      }
      // Polling sooner would move the chart by less than a pixel.
      if (!document.hidden)
        timer = setTimeout(ask, Math.min(30_000, Math.max(2000, length / 360)));
    };
    const look = () => document.hidden || ask();
    document.addEventListener("visibilitychange", look);
    ask();
    return () => {
      controller.abort();
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", look);
    };
  }, [key, health]);
  return answer;
}

function HealthSummary({ cluster: { health, leader }, params }) {
  const { last } = readRange(params);
  const lead =
    leader?.since &&
    `${leader.name} has been the leader since ${format.minute(leader.since)} (term ${leader.term}).`;
  return html`<header class="headline">
    <div aria-live="polite">
      <h1 class=${health.state}>${health.title}</h1>
      <p>${[health.advice, lead].filter(Boolean).join(" ")}</p>
    </div>
    <nav class="choice" aria-label="Time range">
      ${RANGES.map(
        ({ name, title }) =>
          html`<a href=${recentRangeLink(name)} aria-current=${name === last ? "true" : null}>${title}</a>`,
      )}
    </nav>
  </header>`;
}

function Cluster({ route, status }) {
  const { cluster, live, problem } = useCluster(route.params, status?.health?.title);
  useShortcuts(
    Object.fromEntries(
      RANGES.map(({ name }, at) => [
        String(at + 1),
        () => navigate(recentRangeLink(name)),
      ]),
    ),
  );
  return html`<main class="screen" id="cluster" aria-label="Cluster">
    <div class="now scroll">
      ${
        cluster && [
          html`<${HealthSummary} cluster=${cluster} params=${route.params} />`,
          html`<${Charts} cluster=${cluster} endsNow=${live} />`,
          html`<${Members} ...${cluster} />`,
          html`<${ChartTable} series=${cluster.series} />`,
        ]
      }
      ${!cluster && problem && html`<p role="alert">${problem.message}</p>`}
      ${!cluster && !problem && html`<${Waiting} />`}
    </div>
    ${cluster && html`<${ClusterSidebar} cluster=${cluster} />`}
  </main>`;
}

const keys = RANGES.map(({ title }, at) => [String(at + 1), `show ${title}`]);
registerScreen({
  name: "cluster",
  title: "Cluster",
  hotkey: "c",
  component: Cluster,
  keys,
});
