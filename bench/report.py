"""Turns the results in ``bench/published`` into tables for the documentation."""

import json
import re
from pathlib import Path
from statistics import median
from typing import Any, Self

import attrs

ROOT = Path(__file__).parent.parent
PUBLISHED = ROOT / "bench" / "published"
PAGE = ROOT / "docs" / "reference" / "performance.rst"
CHART = PAGE.with_suffix(".svg")
SECURE = "Three members, mutual TLS and RBAC"
SINGLE = "One member, no TLS"
V2 = "The v2 API"
FAILOVER = "Failover"
TOOLS = "CPU time of the tools"
# The rows of ``bench tools`` that the page shows besides those with a goal.
NOTABLE_TOOLS = {
    "kvctl get of one key, three members, TLS",
    "kvctl get --prefix, three members, TLS",
    "kvctl import",
    "kvctl apply",
    "kvctl render",
    "blocking client: get",
    "Twisted client: get",
    "asyncio client: lock",
    "mounted member: v2 get",
    "proxy: large range",
    "proxy: new connection",
}
# The failover cases in the chart, with their labels.
FAULT_LABELS = {
    "3 members, crash": "The leader's process is killed",
    "3 members, restart": "The leader restarts",
    "3 members, frozen disk": "The leader's disk freezes",
    "3 members, silence": "The leader's machine hangs or loses power",
    "3 members, partition": "The leader is cut off from its peers",
}
_ALL_FAULT_LABELS = FAULT_LABELS | {
    "5 members, crash": "Five members: the leader's process is killed",
    "5 members, silence": "Five members: the leader's machine hangs",
}
_TABLE = re.compile(r"^\.\. table:: (.+)\n\n(?: .*\n)+", re.MULTILINE)

Rows = list[list[str]]


@attrs.frozen
class Results:
    """
    The published results.

    :ivar etcd: the version of etcd in all throughput and sizing runs of the v3 API.
    :ivar etcd_v2: the same for the v2 API, which etcd 3.6 removed.
    :ivar etcd_failover: the same for the failover runs.
    :ivar native: the native build's measurements and ratios by setup and workload.
    :ivar pure: the same for the pure-Python build.
    :ivar failovers: the cells of ``failover.summarize``, for kvd and for etcd, by case.
    :ivar sizes: the table of each store size, smallest first.
    :ivar tools: the rows of ``bench tools``, as saved.
    """

    etcd: str
    etcd_v2: str
    etcd_failover: str
    native: dict[tuple[str, str], dict[str, Any]]
    pure: dict[tuple[str, str], dict[str, Any]]
    failovers: dict[str, Rows]
    sizes: list[Rows]
    tools: list[dict[str, Any]]

    @classmethod
    def read(cls, directory: Path = PUBLISHED) -> Self:
        """
        Combine the JSON files in a directory, pooling the rounds of each workload.

        :raises ValueError: runs that share a table used different etcd releases.
        """
        native: dict[tuple[str, str], dict[str, Any]] = {}
        pure: dict[tuple[str, str], dict[str, Any]] = {}
        failovers: dict[str, Rows] = {}
        servers: set[str] = set()
        v2_servers: set[str] = set()
        failover_servers, sizes, tools = set(), [], []
        for file in sorted(directory.glob("*.json")):
            run = json.loads(file.read_text())
            if "tools" in run:
                tools += run["tools"]
                continue
            for figure in run["figures"]:
                build = native if run["build"]["compiled"] else pure
                setup, workload = _workload(figure["name"])
                rounds = build.setdefault((setup, workload), {})
                for field in ("kvd", "etcd", "ratios"):
                    rounds.setdefault(field, []).extend(figure[field])
                (v2_servers if setup == V2 else servers).add(figure["release"])
            for headings, *rows in run["tables"]:
                if " GB" in headings[0]:
                    sizes.append([headings, *rows])
                    servers.update(headings[1:])
                    continue
                for name, server, *cells in rows:
                    case = name.removeprefix("failover with ")
                    failovers.setdefault(case, []).insert(0, cells)
                    failover_servers.add(server)
        servers.discard("kvd")
        failover_servers.discard("kvd")
        if len(servers) != 1 or len(failover_servers) != 1 or len(v2_servers) > 1:
            raise ValueError(f"each API in {directory} must use one etcd release")
        sizes.sort(key=lambda rows: (float(rows[0][0].split()[0]), rows[0][0]))
        (etcd,), (etcd_v2,) = servers, v2_servers or servers
        (etcd_failover,) = failover_servers
        return cls(
            etcd,
            etcd_v2,
            etcd_failover,
            native,
            pure,
            failovers,
            sizes,
            tools,
        )

    def tables(self) -> dict[str, Rows]:
        """Return all tables by caption. The first row has the headings."""
        return {
            SECURE: self._throughput(SECURE),
            SINGLE: self._throughput(SINGLE),
            V2: self._throughput(V2),
            FAILOVER: self._failover(),
            "Store size (kvd / etcd)": self._sizing(),
            TOOLS: self._tools(),
        }

    def describe_chart(self) -> str:
        """Return the chart's data as text, which the SVG file includes."""
        tables = self.tables()
        rows = (row for name in (SECURE, SINGLE, FAILOVER) for row in tables[name])
        return "\n".join("; ".join(row) for row in rows)

    def _throughput(self, setup: str) -> Rows:
        etcd = self.etcd_v2 if setup == V2 else self.etcd
        rows = [
            [
                *("Workload", "Native", f"etcd {etcd}", "Native ratio"),
                *("Pure-Python ratio", "p99, ms"),
            ]
        ]
        for key, figure in self.native.items():
            if key[0] == setup:
                rates = _medians(figure, "value", ",.0f")
                pure = (
                    f"{median(self.pure[key]['ratios']):.2f}"
                    if key in self.pure
                    else ""
                )
                p99 = " / ".join(_medians(figure, "slowest_ms", ".1f"))
                has_p99 = any(result["slowest_ms"] for result in figure["kvd"])
                ratio = format_ratio(figure["ratios"])
                rows.append([key[1], *rates, ratio, pure, p99 if has_p99 else ""])
        columns = (column for column in zip(*rows, strict=True) if any(column[1:]))
        return [list(row) for row in zip(*columns, strict=True)]

    def _tools(self) -> Rows:
        rows = [["Operation", "Items", "kvd, ms", "Peer", "Ratio"]]
        for tool in self.tools:
            if is_published_tool(tool["name"], tool["goal"]):
                large = tool["large"]
                pairs = zip(large["kvd"], large["peer"], strict=False)
                ratios = [ours / theirs for ours, theirs in pairs]
                rows.append(
                    [
                        tool["name"],
                        f"{large['items']:,}",
                        f"{median(large['kvd']) * 1e3:,.0f}",
                        tool["peer"],
                        f"{median(ratios):.2f}" if ratios else "",
                    ]
                )
        return rows

    def _failover(self) -> Rows:
        """Return the medians and ranges of all failover cases."""
        rows = [
            ["Fault", "kvd, ms", "Failed", f"etcd {self.etcd_failover}, ms", "Failed"]
        ]
        for case, label in _ALL_FAULT_LABELS.items():
            rows.append([label])
            for cells in self.failovers[case]:
                rows[-1] += [_with_range(*cells[:3]), _with_range(*cells[3:])]
        return rows

    def _sizing(self) -> Rows:
        headings, *measurements = zip(*self.sizes, strict=True)
        rows = [["Measurement", *(size for size, *_ in headings)]]
        for sizes in measurements:
            cells = (f"{float(kvd):.1f} / {float(etcd):.1f}" for _, etcd, kvd in sizes)
            rows.append([sizes[0][0], *cells])
        return rows


def is_published_tool(name: str, goal: float | None) -> bool:
    """Return True if the page shows this row of ``bench tools``."""
    return goal is not None or name in NOTABLE_TOOLS


def _medians(figure: dict[str, Any], field: str, form: str) -> list[str]:
    """Format the median of a field over kvd's rounds, and over etcd's."""
    return [
        format(median(result[field] for result in figure[server]), form)
        for server in ("kvd", "etcd")
    ]


def _workload(name: str) -> tuple[str, str]:
    """Split the name of a benchmark row into its setup and its workload."""
    if name.startswith(prefix := "mTLS and RBAC "):
        return SECURE, name.removeprefix(prefix).removesuffix(", three members")
    if name.startswith("v3 "):
        return SINGLE, name.removeprefix("v3 ")
    return V2, name.removeprefix("v2 ")


def _with_range(middle: str, least: str, most: str) -> str:
    spread = "" if least == most else f" ({int(least):,} to {int(most):,})"
    return f"{int(middle):,}{spread}"


def format_ratio(ratios: list[float]) -> str:
    """Format the median and the range of the rounds' ratios."""
    form = ".0f" if min(ratios) >= 10 else ".2f"
    return f"{median(ratios):{form}} ({min(ratios):{form}} to {max(ratios):{form}})"


def fill_tables(page: str, results: Results) -> str:
    """Return the page with new contents for each ``table`` directive."""
    tables = results.tables()

    def fill(match: re.Match[str]) -> str:
        rows = tables[match[1]]
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        rule = ["=" * width for width in widths]
        lines = (
            f"   {'  '.join(map(str.ljust, row, widths, strict=True)).rstrip()}\n"
            for row in (rule, rows[0], rule, *rows[1:], rule)
        )
        return f".. table:: {match[1]}\n\n{''.join(lines)}"

    return _TABLE.sub(fill, page)
