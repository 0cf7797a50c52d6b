"""Compare this checkout with other checkouts: `make bench BENCH_ARGS="--beside DIR"`.

All builds share the interpreter, the libraries and the libcpg load generator. Each build runs its
own ring, Python client and stream_load.py. The builds are measured alternately, and results are
reported relative to the first directory.
"""

import sys
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from bench.engine.pairs import measure_alternately, ratio
from bench.engine.ring import BENCH_DIR, Client, Row, form, median
from bench.results import ROOT, Metrics, first_output_line
from tests.rigs.namespaces.conf import CONF_PATH
from tests.rigs.namespaces.cpg_client import build
from tests.rigs.namespaces.ring import DAEMONS

REGRESSION_THRESHOLD: Final = 0.05
"""Relative slowdown of the median above which a row is flagged as WORSE."""
CURRENT_BUILD: Final = "this one"


def _python(directory: Path) -> tuple[str, ...]:
    """Return a command prefix that runs Python with the package from the given checkout."""
    return ("env", f"PYTHONPATH={directory / 'src'}", sys.executable)


def _commit(directory: Path) -> str:
    return (
        first_output_line("git", "-C", str(directory), "describe", "--always", "--dirty")
        or directory.name
    )


def _clients(
    directory: Path, kind: str, stack: ExitStack, **ring_options: Any
) -> dict[str, Client]:
    """Start a ring of the checkout's daemons and return its clients by name."""
    if not (directory / "src" / "unisono").is_dir():
        raise SystemExit(f"bench: {directory} is not a Unisono checkout: src/unisono is missing")
    python = _python(directory)
    project = tomllib.loads((directory / "pyproject.toml").read_text())["project"]
    program = project["scripts"]["unisonod"].partition(".__main__")[0]
    DAEMONS[kind] = (*python, "-m", program, "-f", "-c", CONF_PATH)
    lab = stack.enter_context(form(3 * kind, **ring_options))
    (script,) = directory.glob("bench/**/stream_load.py")  # its place depends on the version
    load = (*python, str(script))
    return {
        "libcpg": Client("libcpg", lab, (str(build(BENCH_DIR / "cpg_load.c")),)),
        "batches": Client("batches", lab, (*load, "batches")),
        "async for": Client("async for", lab, (*load, "events")),
    }


def _compare(row: Row, builds: dict[str, Client], pairs: int) -> dict[str, Metrics]:
    """Measure one row and return ratios to the first build. A speed above 1 is always better."""
    runs = measure_alternately(builds, row, pairs)
    first = next(iter(runs.values()))
    results = {}
    for name, metrics in list(runs.items())[1:]:
        if row.gap_us is None:
            speed_ratio = ratio(metrics, first, "messages_s")
        else:
            speed_ratio = ratio(first, metrics, "p50_us")
        results[name] = {
            "speed": speed_ratio,
            "processor": ratio(metrics, first, "cpu_us_per_message"),
            "figures": median(metrics),
            "first": median(first),
        }
    return results


def _format_lines(row: Row, client_name: str, results: dict[str, Metrics]) -> Iterator[str]:
    metric = "messages_s" if row.gap_us is None else "p50_us"
    for name, cell in results.items():
        speed, processor = cell["speed"], cell["processor"]
        text = f"{cell['first'][metric]:>10,.0f} {cell['figures'][metric]:>10,.0f}"
        text += f"  {speed['median']:.3f} ({speed['from']:.3f} to {speed['to']:.3f})"
        text += f"  {processor['median']:.3f}"
        flag = "  WORSE" if speed["median"] < 1 - REGRESSION_THRESHOLD else ""
        same = "" if cell["figures"]["same"] and cell["first"]["same"] else "  ORDER DIFFERS"
        yield f"{row.name:26} {client_name:10} {name:20} {text}{flag}{same}"


def compare_checkouts(
    directories: list[Path], table: list[Row], pairs: int, **ring_options: Any
) -> dict[str, dict[str, Metrics]]:
    """Measure and print every row, and return the ratios by row, client and build."""
    names = [f"{number}: {_commit(directory)}" for number, directory in enumerate(directories, 1)]
    results = {}
    with ExitStack() as stack:
        builds = {
            name: _clients(directory.resolve(), kind, stack, **ring_options)
            for name, directory, kind in zip(
                [*names, CURRENT_BUILD], [*directories, ROOT], "123456789", strict=False
            )
        }
        print(f"baseline: {names[0]}; figures are messages/s or latency in us; speed > 1 is better")
        print(
            f"{'':26} {'client':10} {'build':20} {'first':>10} {'build':>10}"
            f"  speed (range)           processor"
        )
        for row in table:
            for client_name in next(iter(builds.values())):
                clients = {name: clients[client_name] for name, clients in builds.items()}
                cell = results[f"{row.name}, {client_name}"] = _compare(row, clients, pairs)
                print(*_format_lines(row, client_name, cell), sep="\n", flush=True)
    return results
