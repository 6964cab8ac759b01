"""Draws the pictures of a run; needs matplotlib: `pip install -e .[test]`."""

from __future__ import annotations

from collections.abc import Sequence
from io import BytesIO
from pathlib import Path
from typing import Any

import matplotlib as mpl

mpl.use("Agg")
from matplotlib import pyplot as plt
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from PIL import Image

from benchmarks import writers
from benchmarks.figures import PERCENTILES, Summary

COLOURS = {
    "C": "black",
    "raw Python": "dimgrey",
    "raw asyncio": "silver",
    "sqlite3, in memory": "tab:brown",
    "go-dqlite": "tab:cyan",
    "dqlite-dbapi": "tab:red",
    "dqlite-dbapi asyncio": "tab:pink",
    "driver": "tab:blue",
    "driver asyncio": "tab:green",
}
SIDES = {writers.OURS: "tab:blue", writers.POSTGRES: "silver"}
CONNECTIONS = (1, 16, 64)
SIZES = {**{n: f"size-{n}" for n in (10, 100, 1000, 10_000)}, 100_000: "fetch"}


def _series(summary: Summary, keys: dict[int, str]) -> dict[str, list[tuple[int, float]]]:
    """By contestant, points of x and calls (or rows) a second."""
    found: dict[str, list[tuple[int, float]]] = {}
    for x, key in keys.items():
        for label, each in summary.get(key, {}).get("contestants", {}).items():
            found.setdefault(label, []).append((x, 1 / each["p50"]))
    return found


def _lines(axes: Axes, series: dict[str, list[tuple[int, float]]]) -> None:
    for label, points in series.items():
        axes.plot(*zip(*points, strict=True), marker="o", ms=3, label=label, color=COLOURS[label])
    axes.set(xscale="log", yscale="log")


def _connections(axes: Axes, summary: Summary) -> None:
    _lines(axes, _series(summary, {n: f"clients-{n}" for n in CONNECTIONS}))
    axes.set(xlabel="connections", ylabel="SELECT 1 a second", xticks=CONNECTIONS)
    axes.set_xticklabels(map(str, CONNECTIONS))


def _sizes(axes: Axes, summary: Summary) -> None:
    series = _series(summary, SIZES)
    _lines(axes, {label: points for label, points in series.items() if points[1:]})
    axes.set(xlabel="rows of the result", ylabel="rows a second")


def _latency(axes: Axes, summary: Summary) -> None:
    for key in ("select1-pinned", "select1-asyncio-pinned"):
        for label, each in summary.get(key, {}).get("contestants", {}).items():
            if label in COLOURS and label != "sqlite3, in memory":
                times = [each[f"p{percent}"] * 1e6 for percent in PERCENTILES]
                axes.plot(range(len(times)), times, marker="o", ms=3, label=label,
                          color=COLOURS[label])  # fmt: skip
    axes.set(yscale="log", ylabel="SELECT 1 on one CPU, us", xlabel="percentile")
    axes.set_xticks(range(len(PERCENTILES)), map(str, PERCENTILES))


def _bars(axes: Axes, summary: writers.Summary, cells: Sequence[writers.Cell]) -> None:
    """Draw a group of bars for each cell, with a bar for each contestant."""
    names = cells[0].contestants
    width = 0.8 / len(names)
    for number, name in enumerate(names):
        rates = [writers.figures_of(summary, cell).get(name, {}).get("rate", 0) for cell in cells]
        places = [place - 0.4 + width * (number + 0.5) for place in range(len(cells))]
        axes.bar(places, rates, width=width, color=SIDES[name], label=writers.LABELS[name])

    axes.set(axisbelow=True)
    axes.grid(axis="y", alpha=0.3)
    axes.spines[["top", "right"]].set_visible(False)


def _loopback(summary: writers.Summary) -> Figure:
    panels = [(work, slow) for work in writers.COMPARED for slow in writers.DISKS]
    figure, row = plt.subplots(1, len(panels), figsize=(10, 3.6), layout="constrained", sharey=True)
    for axes, (work, slow) in zip(row, panels, strict=True):
        _bars(axes, summary, [writers.Cell(work, slow, clients) for clients in writers.CLIENTS])
        axes.set_xticks(range(len(writers.CLIENTS)), map(str, writers.CLIENTS))
        axes.set_title(f"{writers.WORK[work]}\n{writers.DISKS[slow]}", fontsize=9)
        axes.set(xlabel="writers")

    row[0].set(ylabel="commits a second, through SQLAlchemy")
    legend = row[0].get_legend_handles_labels()
    figure.legend(*legend, loc="outside upper center", ncols=2, frameon=False)
    return figure


def _save(figure: Figure, path: Path) -> None:
    drawn = BytesIO()
    figure.savefig(drawn, dpi=80)
    few_colours = Image.open(drawn).convert("RGB").quantize(32)  # a quarter of the bytes
    few_colours.save(path, optimize=True)
    plt.close(figure)


def draw(report: dict[str, Any], folder: Path) -> None:
    """Write a PNG file for each kind of case that was measured."""
    folder.mkdir(parents=True, exist_ok=True)
    if "writers" in writers.tables(report["writers"]):
        _save(_loopback(report["writers"]), folder / "loopback.png")

    if not report["cases"]:
        return

    drawings = {"connections": _connections, "sizes": _sizes, "latency": _latency}
    for name, drawing in drawings.items():
        figure, axes = plt.subplots(figsize=(7, 3.6), layout="constrained")
        drawing(axes, report["cases"])
        axes.grid(alpha=0.3)
        axes.spines[["top", "right"]].set_visible(False)
        axes.legend(fontsize=7, loc="center left", bbox_to_anchor=(1, 0.5), frameon=False)
        _save(figure, folder / f"{name}.png")
