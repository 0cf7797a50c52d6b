"""Tests for complete simulator runs and the `python -m tests.simulation` command."""

import os
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from tests.simulation import run
from tests.simulation.main import main
from tests.simulation.plan import draw_plan
from tests.simulation.run import Request, run_seed
from unisono.engine.net.ust.machine import SecureTransport

REGRESSIONS = [
    line
    for line in (Path(__file__).parent / "regressions.txt").read_text().splitlines()
    if line and not line.startswith("#")
]

_DIGESTS = """
from tests.simulation.report import explain
from tests.simulation.run import Request, run_seed
for seed in (3, 7):
    for stack in ("ring", "services", "secure"):
        print(run_seed(Request(seed, 3, stack)).digest)
"""


def digests(hash_seed: str) -> str:
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
    done = subprocess.run(
        [sys.executable, "-c", _DIGESTS],
        env=environment,
        capture_output=True,
        text=True,
        check=True,
    )
    return done.stdout


@pytest.mark.slow
def test_trace_is_independent_of_python_hash_seed() -> None:
    first, second = digests("1"), digests("2")
    assert first == second
    assert len(set(first.split())) == 6


@pytest.mark.slow
def test_transport_fast_path_does_not_affect_trace(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    found, taken = set(), Counter[str]()

    def count(method: str, name: str, do: Any) -> None:
        def counted(*given: Any) -> Any:
            answer = do(*given)
            taken[name] += answer is not None
            return answer

        monkeypatch.setattr(SecureTransport, method, counted)

    count("try_fast_send", "sent", SecureTransport.try_fast_send)
    count("try_fast_receive", "received", SecureTransport.try_fast_receive)
    # Skip seed 4: a node crashes as it sends, and the path decides whether it delivers first.
    seeds = 0, 1, 2, 3, 5, 6
    for way in (True, False):
        monkeypatch.setattr(run, "choose_transport_fast_path", lambda _seed, way=way: lambda: way)
        found.add(tuple(run_seed(Request(seed, 3, stack="secure")).digest for seed in seeds))
    assert len(found) == 1
    assert min(taken["sent"], taken["received"]) > 100


@pytest.mark.long
def test_different_seeds_produce_different_traces() -> None:
    assert run_seed(Request(5, 1, "ring")).digest != run_seed(Request(6, 1, "ring")).digest


@pytest.mark.long
@pytest.mark.parametrize("stack", ["ring", "services", "secure"])
def test_small_cluster_violates_no_property_on_each_stack(stack: str) -> None:
    outcome = run_seed(Request(58, 3, stack, "crashes"))
    assert outcome.ok, outcome.text
    assert outcome.counts["Crashed"]


@pytest.mark.long
@pytest.mark.parametrize("line", REGRESSIONS)
def test_regression_seed_passes(line: str) -> None:
    seed, profile, stack, nodes, what = line.split(maxsplit=4)
    outcome = run_seed(Request(int(seed), int(nodes), stack.strip("-"), profile.strip("-")))
    assert outcome.ok, f"{what}: {outcome.text}"


@pytest.mark.slow
@pytest.mark.xfail(
    raises=AssertionError,
    strict=True,
    reason="a member that alone completes a recovery leaves and rejoins in the next view change",
)
def test_heavy_loss_on_all_paths_removes_no_member_while_another_rejoins() -> None:
    outcome = run_seed(Request(884102231, 0, "", "gray"))
    assert outcome.ok, outcome.text


@pytest.mark.parametrize("nodes", [1, 5])
def test_requested_node_count_is_used(nodes: int) -> None:
    assert len(draw_plan(Request(2, nodes)).nodes) == nodes


@pytest.mark.parametrize("option", ["--nodes=-1", "--nodes=99", "--seeds=0"])
def test_out_of_range_option_exits_with_status_2(
    option: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        main([option])
    assert ended.value.code == 2
    assert "expected a number from" in capsys.readouterr().err


def test_unwritable_html_file_gives_one_line_error(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    page = tmp_path / "missing" / "run.html"
    assert main(["--seed", "2", "--nodes", "1", "--html", str(page)]) == 1
    assert (
        capsys.readouterr().err
        == f"python -m tests.simulation: {page}: No such file or directory\n"
    )


@pytest.mark.long
def test_passing_seed_prints_one_line_and_exits_with_status_0(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["--seed", "2", "--nodes", "2"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) == 1
    assert re.match(r"seed 2 \w+ nodes 2: ok,", lines[0])


@pytest.mark.long
def test_multiple_seeds_report_throughput(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seed", "3", "--seeds", "2", "--profile", "calm", "--jobs", "1"]) == 0
    *seeds, speed, verdict = capsys.readouterr().out.splitlines()
    assert [line.split()[2] for line in seeds] == ["calm", "calm"]
    assert "events/s" in speed
    assert "simulated hours per minute" in speed
    assert verdict == "2 seeds, 0 failed"


@pytest.mark.long
def test_html_option_writes_page_without_affecting_the_run(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    page = tmp_path / "run.html"
    assert main(["--seed", "3", "--nodes", "2", "--html", str(page)]) == 0
    digest = run_seed(Request(3, 2)).digest[:16]
    assert digest in capsys.readouterr().out
    assert "token moves were not recorded" not in page.read_text()


@pytest.mark.long
def test_shrink_option_writes_scenario(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("unisono.testing.simulator.cluster.Cluster.recovery_bound", lambda *_: 1)
    scenario = tmp_path / "small.txt"
    arguments = ["--seed", "4", "--nodes", "2", "--profile", "calm", "--seconds", "3"]
    assert main([*arguments, "--shrink", str(scenario)]) == 1
    failed = re.search(r"FAILED ([a-z ]+),", capsys.readouterr().out)
    assert failed
    assert failed[1] in scenario.read_text()


@pytest.mark.long
def test_failing_seed_prints_reproduction_command(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("unisono.testing.simulator.cluster.Cluster.recovery_bound", lambda *_: 1)
    assert main(["--seed", "2", "--nodes", "2", "--commit", "abc"]) == 1
    printed = capsys.readouterr().out
    assert "FAILED" in printed
    assert (
        "reproduce with: python -m tests.simulation --seed 2 --nodes 2 --trace   (commit abc)"
        in printed
    )
