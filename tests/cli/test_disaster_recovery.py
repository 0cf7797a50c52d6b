"""Run the commands of the disaster recovery page against real member processes."""

import doctest
import os
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support import forked
from tests.support.loopback import LOOP
from unisono import admin

PAGE = Path(__file__).parents[2] / "docs" / "how-to" / "disaster-recovery.md"
SERVICE = Path(__file__).with_name("shop_service.py")
NETWORK = f"{LOOP}.74."
SECONDS_MAX = 120
"""How long the cluster may take to reach the state that the page shows."""
DRILL = 0
RUN_ONCE = {"backup", "restore", "force-new-cluster"}
FAILURES = {"is damaged": 1, "blocked": 3}
"""The exit status of a command whose output contains the given text."""


def read_steps() -> Iterator[tuple[str, int, str, str]]:
    """Yield the heading, machine, command and expected output of each step."""
    for section in PAGE.read_text().split("\n## ")[1:]:
        for block in re.findall(r"(?s)```console\n(.*?)```", section):
            _, *parts = re.split(r"(?m)^m(\d)\$ (.*)\n", block)
            for machine, line, output in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
                yield section.partition("\n")[0], int(machine), line, output


class Machines:
    """Machines that each have a root directory, and share `/backup`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._services: dict[int, subprocess.Popen[str]] = {}
        (directory / "backup").mkdir()
        for machine in range(1, 7):
            (directory / f"m{machine}/etc/shop").mkdir(parents=True)
        for machine in (1, 2, 3):
            self.run(machine, "echo 10.0.0.{1,2,3}:7000 > /etc/shop/peers", "")
            self._start(machine)

    def close(self) -> None:
        for service in self._services.values():
            with service:
                service.kill()

    def run(self, machine: int, line: str, expected: str) -> None:
        root = self.directory / f"m{machine}"
        line, expected = map(self._localize, (line, expected))
        match line.split():
            case ["systemctl", "start", "shop"]:
                self._start(machine)
            case ["systemctl", "stop", "shop"]:
                with self._services.pop(machine) as service:
                    service.terminate()
                assert service.returncode == 0
            case ["unisono", *arguments, "&"]:
                self._services[DRILL] = forked.start(
                    "-m", "unisono.cli.main", *arguments, cwd=root, text=True
                )
            case ["kill", *_]:
                self.run(DRILL, "systemctl stop shop", "")
            case ["unisono", *arguments]:
                self._run_until_output_matches(root, arguments, expected)
            case _:
                subprocess.run(["bash", "-c", line], cwd=root, check=True)

    def read_acknowledged(self) -> set[str]:
        file = self.directory / "m1/acknowledged"
        while not (file.exists() and (keys := {*file.read_text().split("\n")[:-1]})):
            assert self._services[1].poll() is None
            time.sleep(0.02)
        return keys

    def read_keys(self, machine: int) -> set[str]:
        data_dir, file = self.directory / f"m{machine}/var/lib/shop", self.directory / "check"
        result = forked.run("-m", "unisono.cli.main", "admin", "backup", data_dir, file)
        assert result.returncode == 0, result.stderr
        return {*admin.read_object(file, "load")}

    def _localize(self, text: str) -> str:
        text = re.sub(r"(?<!\S)/(var|etc)/", r"\1/", text).replace("/backup/", "../backup/")
        text = text.replace("--owner shop", f"--owner {os.geteuid()}")
        text = text.replace("unix:/var/lib", f"unix:{self.directory}")
        return text.replace("10.0.0.", NETWORK)

    def _start(self, machine: int) -> None:
        service = self._services[machine] = forked.start(
            SERVICE,
            f"{NETWORK}{machine}:7000",
            cwd=self.directory / f"m{machine}",
            stdout=subprocess.PIPE,
            text=True,
        )
        assert service.stdout.readline() == "ready\n"

    @staticmethod
    def _run_until_output_matches(root: Path, arguments: list[str], expected: str) -> None:
        status = next((status for text, status in FAILURES.items() if text in expected), 0)
        deadline = time.monotonic() + (0 if arguments[1] in RUN_ONCE else SECONDS_MAX)
        flags = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE
        while True:
            result = forked.run("-m", "unisono.cli.main", *arguments, cwd=root)
            output = result.stderr + result.stdout
            if result.returncode == status:
                if doctest.OutputChecker().check_output(expected, output, flags):
                    return
            assert time.monotonic() < deadline, f"{arguments}: {result.returncode}\n{output}"
            time.sleep(0.1)


@pytest.mark.long
def test_procedures_work_and_lose_no_acknowledged_write(tmp_path: Path) -> None:
    acknowledged_before: dict[str, set[str]] = {}
    with closing(Machines(tmp_path)) as machines:
        for heading, *step in read_steps():
            if not {heading, "Restore a backup"} & acknowledged_before.keys():
                acknowledged_before[heading] = machines.read_acknowledged()
                assert acknowledged_before[heading] <= machines.read_keys(2), heading
            machines.run(*step)
        restored = machines.read_keys(4)
    assert acknowledged_before["Back up and verify"] <= restored
    assert not acknowledged_before["Restore a backup"] <= restored
