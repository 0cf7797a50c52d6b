"""Commands and documentation against a real daemon."""

import json
import os
import re
import subprocess
from pathlib import Path

from tests.support import forked
from unisono import blocking
from unisono._cli.rates import rates

ROOT = Path(__file__).resolve().parents[2]
TUTORIAL = ROOT / "docs" / "tutorial" / "first-steps.md"
BATCH = re.compile(r"```(python|text)\n(.*?)```", re.DOTALL)


def _run(instance: Path, *command: str | Path) -> "subprocess.CompletedProcess[str]":
    return forked.run(*command, env={**os.environ, "UNISONO_INSTANCE": str(instance)})


def test_status_of_a_daemon_shows_ring_groups_and_rates(instance: Path) -> None:
    with blocking.connect(instance) as node, node.group("orders"):
        answer = _run(instance, "-m", "unisono._cli.main", "status", "--seconds", "0.5")
    assert (answer.returncode, answer.stderr) == (0, "")
    lines = answer.stdout.splitlines()
    assert any(line.split() == ["members", "only", "node", "1"] for line in lines)
    assert any(line.split()[:3] == ["orders", "1", f"1:{os.getpid()}"] for line in lines)
    assert any(line.split()[:2] == ["ring", "token"] for line in lines)


def test_status_as_json_is_what_the_daemon_says(instance: Path) -> None:
    answer = _run(instance, "-m", "unisono._cli.main", "status", "--json", "--seconds", "0")
    assert json.loads(answer.stdout)["members"] == [1]


def test_rates_are_growth_by_time() -> None:
    before = {"messages": {"cpg": 10, "batches": 1}, "daemon": {"transport": {"kind": "udp"}}}
    after = {"messages": {"cpg": 30, "batches": 1}, "daemon": {"transport": {"kind": "udp"}}}
    assert rates(before, after, 2.0) == {"messages cpg": 10.0}


def test_tutorial_when_followed_with_a_daemon_prints_what_it_says(
    instance: Path, tmp_path: Path
) -> None:
    batches = BATCH.findall(TUTORIAL.read_text())
    ((code, expected),) = (
        (code, batches[position + 1][1])
        for position, (kind, code) in enumerate(batches)
        if kind == "python" and "connect()" in code
    )
    script = tmp_path / "second.py"
    script.write_text(code)
    answer = _run(instance, script)
    assert (answer.stderr, answer.stdout) == ("", expected)
