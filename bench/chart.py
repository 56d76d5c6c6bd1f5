"""Draws the chart that compares kvd's throughput and failover with etcd's."""

from pathlib import Path
from statistics import median

from matplotlib import rc_context
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from bench.report import FAULT_LABELS, SECURE, SINGLE, Results

NATIVE, PURE, ETCD = "#1f6fb5", "#d9700a", "#9aa0a6"
STYLE = {
    "font.size": 9,
    "font.sans-serif": ["DejaVu Sans", "Verdana", "Arial"],
    "axes.titlesize": 9,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.spines.left": False,
    "ytick.left": False,
    "svg.fonttype": "none",
    "svg.hashsalt": "kvd",  # The same results then give the same file.
}


def draw(results: Results, file: Path) -> None:
    """Write the chart, in the format that the file's suffix names."""
    with rc_context(STYLE):
        figure = Figure(figsize=(9, 10.5), layout="constrained")
        top, bottom = figure.subfigures(2, height_ratios=(7, 3))
        top.suptitle(
            f"v3 throughput relative to etcd {results.etcd}, on two shared cores "
            "(higher is better)",
            weight="bold",
        )
        panels = top.subplots(1, 2, sharex=True, sharey=True)
        for axes, setup in zip(panels, (SECURE, SINGLE), strict=True):
            _draw_throughput(axes, results, setup)
        top.legend(
            *panels[1].get_legend_handles_labels(),
            loc="outside lower center",
            ncols=3,
            frameon=False,
        )
        bottom.suptitle(
            "Time until three members accept writes again (lower is better)",
            weight="bold",
        )
        _draw_failover(bottom.subplots(), results)
        metadata = {"Date": None, "Description": results.describe_chart()}
        figure.savefig(file, metadata=metadata)


def _draw_throughput(axes: Axes, results: Results, setup: str) -> None:
    names = [name for group, name in results.native if group == SECURE]
    for build, figures, offset, color in (
        ("native build", results.native, -0.21, NATIVE),
        ("pure-Python build", results.pure, 0.21, PURE),
    ):
        for row, name in enumerate(names):
            rounds = figures[setup, name]["ratios"]
            ratio, y = median(rounds), row + offset
            axes.barh(y, ratio - 1, left=1, height=0.38, color=color)
            axes.hlines(y, min(rounds), max(rounds), color="black", linewidth=0.7)
            axes.text(max(*rounds, 1) * 1.07, y, f"{ratio:.2f}", va="center", c=color)
        axes.plot([], "s", color=color, label=build)
    axes.plot([], "k-", linewidth=0.7, label="range of rounds")
    axes.axvline(1, color=ETCD, zorder=0)
    axes.set(title=setup, xscale="log", xmargin=0.12, ylim=(len(names) - 0.4, -0.6))
    axes.set_xticks([0.5, 1, 2, 4, 8], ["0.5x", "etcd", "2x", "4x", "8x"])
    axes.set_yticks(range(len(names)), names)
    axes.minorticks_off()


def _draw_failover(axes: Axes, results: Results) -> None:
    for row, case in enumerate(FAULT_LABELS):
        kvd, etcd = results.failovers[case]
        for server, cells, offset, color in (
            ("kvd, native build", kvd, -0.21, NATIVE),
            (f"etcd {results.etcd_failover}", etcd, 0.21, ETCD),
        ):
            (pause, least, most, failed, *_), y = map(int, cells), row + offset
            axes.barh(y, pause, height=0.38, color=color)
            axes.hlines(y, least, most, color="black", linewidth=0.7)
            label = f"  {server}: {pause:,} ms, {failed} failed writes"
            axes.text(most, y, label, va="center")
    axes.set_yticks(range(len(FAULT_LABELS)), FAULT_LABELS.values())
    axes.invert_yaxis()
    axes.margins(x=0.8)
    axes.xaxis.set_visible(False)
    axes.spines.bottom.set_visible(False)
