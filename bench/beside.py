"""Benchmark: this checkout beside others, by turns; `make bench BENCH_ARGS="--beside DIR"`.

Interface:   `beside(directories, table, pairs)` -> each row's ratios to the first directory.
Invariants:  all builds have the same interpreter, libraries and libcpg program; each has a ring of
             its own, its own Python client and its own load program.
"""

import sys
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.pairs import by_turns, ratio
from bench.ring import HERE, ROOT, Client, Figures, Row, form, median, output
from tests.interop.cpg_client import build
from tests.interop.lab import CONF_PATH, DAEMONS

WORSE: Final = 0.05
"""By how much the median may be worse before a row is pointed at."""
HERE_NAME: Final = "this one"


def _python(directory: Path) -> tuple[str, ...]:
    """An interpreter that finds the package of that checkout first."""
    return ("env", f"PYTHONPATH={directory / 'src'}", sys.executable)


def _commit(directory: Path) -> str:
    return output("git", "-C", str(directory), "describe", "--always", "--dirty") or directory.name


def _clients(directory: Path, kind: str, stack: ExitStack, **how: object) -> dict[str, Client]:
    """A ring of that checkout's daemons, and every way to use it."""
    if not (directory / "src" / "unisono").is_dir():
        raise SystemExit(f"bench: {directory} is no checkout of Unisono")
    python = _python(directory)
    project = tomllib.loads((directory / "pyproject.toml").read_text())["project"]
    program = project["scripts"]["unisonod"].partition(".__main__")[0]
    DAEMONS[kind] = (*python, "-m", program, "-f", "-c", CONF_PATH)
    lab = stack.enter_context(form(3 * kind, **how))
    load = (
        *python,
        str(directory / "bench" / "stream_load.py"),
    )
    return {
        "libcpg": Client("libcpg", lab, (str(build(HERE / "cpg_load.c")),)),
        "batches": Client("batches", lab, (*load, "batches")),
        "async for": Client("async for", lab, (*load, "events")),
    }


def _compare(row: Row, builds: dict[str, Client], pairs: int) -> dict[str, Figures]:
    """Ratios to the first build: above 1 is better, whatever the row measures."""
    runs = by_turns(builds, row, pairs)
    first = next(iter(runs.values()))
    found = {}
    for name, figures in list(runs.items())[1:]:
        if row.gap_us is None:
            better = ratio(figures, first, "messages_s")
        else:
            better = ratio(first, figures, "p50_us")
        found[name] = {
            "speed": better,
            "processor": ratio(figures, first, "cpu_us_per_message"),
            "figures": median(figures),
            "first": median(first),
        }
    return found


def _lines(row: Row, way: str, found: dict[str, Figures]) -> Iterator[str]:
    figure = "messages_s" if row.gap_us is None else "p50_us"
    for name, cell in found.items():
        speed, processor = cell["speed"], cell["processor"]
        text = f"{cell['first'][figure]:>10,.0f} {cell['figures'][figure]:>10,.0f}"
        text += f"  {speed['median']:.3f} ({speed['from']:.3f} to {speed['to']:.3f})"
        text += f"  {processor['median']:.3f}"
        flag = "  WORSE" if speed["median"] < 1 - WORSE else ""
        same = "" if cell["figures"]["same"] and cell["first"]["same"] else "  ORDER DIFFERS"
        yield f"{row.name:26} {way:10} {name:20} {text}{flag}{same}"


def beside(
    directories: list[Path], table: list[Row], pairs: int, **how: object
) -> dict[str, dict[str, Figures]]:
    """Measure and print every row; by row and way of use, the ratios by build."""
    names = [f"{number}: {_commit(directory)}" for number, directory in enumerate(directories, 1)]
    found = {}
    with ExitStack() as stack:
        builds = {
            name: _clients(directory.resolve(), kind, stack, **how)
            for name, directory, kind in zip(
                [*names, HERE_NAME], [*directories, ROOT], "123456789", strict=False
            )
        }
        print(f"first is {names[0]}; messages/s, or us of one alone; speed: above 1 is better")
        print(
            f"{'':26} {'client':10} {'build':20} {'first':>10} {'build':>10}"
            f"  speed (quartiles)       processor"
        )
        for row in table:
            for way in next(iter(builds.values())):
                clients = {name: clients[way] for name, clients in builds.items()}
                cell = found[f"{row.name}, {way}"] = _compare(row, clients, pairs)
                print(*_lines(row, way, cell), sep="\n", flush=True)
    return found
