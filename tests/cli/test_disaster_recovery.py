"""Run the commands of the disaster recovery page against real member processes."""

import doctest
import os
import re
import shlex
import shutil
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
WRITER = Path(__file__).with_name("shop_writer.py")
HOSTS = sorted(["one", "two", "three", "four", "five", "six"])
ADDRESSES = {host: f"{LOOP}.74.{number}:7000" for number, host in enumerate(HOSTS, 1)}
"""The addresses sort like the names, so that tables have the same order as on the page."""
SETTINGS = "etc/default/unisono-member"
DATA_DIR = "var/lib/unisono-member"
SECONDS_MAX = 120
"""How long the cluster may take to reach the state that the page shows."""
RUN_ONCE = {"backup", "restore", "force-new-cluster"}
FAILURES = {"is damaged": 1, "blocked": 3}
"""The exit status of a command whose output contains the given text."""
SET_UP = """
one# echo UNISONO_MEMBER_PEERS=one:7000,two:7000,three:7000 > /etc/default/unisono-member
one# systemctl enable --now unisono-member
two# systemctl enable --now unisono-member
three# systemctl enable --now unisono-member
one# unisono data set shop/config colour green
one# unisono admin status
cluster       ...
state         available
primary       ...
view          ...
commit index  ...
last index    ...
voters        3 (intended: 3)
format level  7
clients       ...

NAME        ROLE   STATE    RELEASE  LEVELS  LAG  ID
one:7000    voter  present  ...      4 to 7  ...  ...  this member
three:7000  voter  present  ...      4 to 7  ...  ...
two:7000    voter  present  ...      4 to 7  ...  ...
one# unisono admin objects
NAME         TYPE  BYTES
...
shop/config  Dict  ...
"""
BEFORE = {
    "A disk is damaged or replaced": """
three# systemctl stop unisono-member
three# echo garbage > /var/lib/unisono-member/main.db
three# unisono admin verify /var/lib/unisono-member
/var/lib/unisono-member: log ... is damaged (...)
Restart the member to repair it from its peers, or else restore a backup.
three# systemctl start unisono-member
three# unisono admin verify /var/lib/unisono-member
/var/lib/unisono-member is intact (...)
""",
    "The majority is lost": """
two# systemctl stop unisono-member
four# systemctl stop unisono-member
""",
}
"""The faults that the sections start from."""
AFTER = {
    "unisono admin verify shop.backup": """
one# unisono admin show shop.backup shop/config
{ "colour": "green" }
""",
    "unisono admin replace-member three:7000 four:7000": """
one# unisono admin members
NAME        ROLE     STATE    RELEASE  LEVELS  LAG  ID
four:7000   voter    present  ...      4 to 7  ...  ...
one:7000    voter    present  ...      4 to 7  ...  ...  this member
two:7000    voter    present  ...      4 to 7  ...  ...
three:7000  removed  present  ...      4 to 7  ...  ...
""",
    "unisono admin add-member six:7000": """
one# unisono admin members
NAME       ROLE   STATE    RELEASE  LEVELS  LAG  ID
five:7000  voter  present  ...      4 to 7  ...  ...
four:7000  voter  present  ...      4 to 7  ...  ...
one:7000   voter  present  ...      4 to 7  ...  ...  this member
six:7000   voter  present  ...      4 to 7  ...  ...
two:7000   voter  present  ...      4 to 7  ...  ...
""",
    "unisono admin remove-member six:7000": """
one# unisono admin members
NAME       ROLE     STATE    RELEASE  LEVELS  LAG  ID
four:7000  voter    present  ...      4 to 7  ...  ...
one:7000   voter    present  ...      4 to 7  ...  ...  this member
two:7000   voter    present  ...      4 to 7  ...  ...
five:7000  removed  present  ...      4 to 7  ...  ...
six:7000   removed  present  ...      4 to 7  ...  ...
""",
}
"""Checks of what the commands have done, in more detail than the page shows."""


def read_sections() -> dict[str, str]:
    """Return the console session of each section that has one."""
    sessions = {
        section.partition("\n")[0]: "".join(re.findall(r"(?s)```console\n(.*?)```", section))
        for section in PAGE.read_text().split("\n## ")[1:]
    }
    return {heading: session for heading, session in sessions.items() if session}


def read_steps(session: str) -> Iterator[tuple[str, str, str]]:
    """Yield the host, command and expected output of each step."""
    _, *parts = re.split(r"(?m)^(\w+)# (.*)\n", session)
    for host, line, output in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
        yield host, line, output
        if line in AFTER:
            yield from read_steps(AFTER[line])


class Machines:
    """Hosts that each have a root directory. A client writes whenever the member of `one` runs."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._enabled: list[str] = []
        self._processes: dict[str, subprocess.Popen[str]] = {}
        (directory / "one" / SETTINGS).parent.mkdir(parents=True)

    def close(self) -> None:
        for process in self._processes.values():
            with process:
                process.kill()

    def follow(self, session: str) -> None:
        for where, line, expected in read_steps(session):
            for host in self._enabled if where == "all" else [where]:
                self._run(host, self._localize(line), self._localize(expected))

    def read_acknowledged(self) -> set[str]:
        file = self.directory / "acknowledged"
        while not (file.exists() and (keys := {*file.read_text().split("\n")[:-1]})):
            assert self._processes["writer"].poll() is None
            time.sleep(0.02)
        assert self._processes["writer"].poll() is None
        return keys

    def read_keys(self, host: str) -> set[str]:
        data_dir, file = self.directory / host / DATA_DIR, self.directory / "check"
        result = forked.run("-m", "unisono.cli.main", "admin", "backup", data_dir, file)
        assert result.returncode == 0, result.stderr
        return {*admin.read_object(file, "load")}

    def _run(self, host: str, line: str, expected: str) -> None:
        root = self.directory / host
        if not root.exists():  # a new host gets a copy of the settings
            shutil.copytree(self.directory / "one/etc", root / "etc")
        match shlex.split(line):
            case ["systemctl", "enable", "--now", "unisono-member"]:
                self._enabled.append(host)
                self._start(host)
            case ["systemctl", "disable", "--now", "unisono-member"]:
                self._enabled.remove(host)
                self._stop(host)
            case ["systemctl", "start", "unisono-member"]:
                self._start(host)
            case ["systemctl", "stop", "unisono-member"]:
                self._stop(host)
            case ["unisono", *arguments, "&"]:
                self._processes["drill"] = forked.start(
                    "-m", "unisono.cli.main", *arguments, cwd=root, text=True
                )
            case ["kill", *_]:
                self._stop("drill")
            case ["unisono", *arguments]:
                self._run_until_output_matches(host, arguments, expected)
            case _:
                subprocess.run(["bash", "-c", line], cwd=root, check=True)

    def _localize(self, text: str) -> str:
        text = re.sub(r"(?<!\S)/(var|etc)/", r"\1/", text)
        text = text.replace("--owner unisono-member", f"--owner {os.geteuid()}")
        text = text.replace("unix:drill", f"unix:{self.directory}/drill")
        return re.sub(rf"\b({'|'.join(HOSTS)}):(7000)?", lambda name: ADDRESSES[name[1]], text)

    def _url(self, host: str) -> str:
        return f"unix:{self.directory}/{host}.sock"

    def _start(self, host: str) -> None:
        root = self.directory / host
        settings = dict(line.split("=") for line in (root / SETTINGS).read_text().split())
        member = self._processes[host] = forked.start(
            *("-m", "unisono.cli.main", "member", "--name", "shop", "--key-file", "../shop.key"),
            *("--listen", ADDRESSES[host], "--data-dir", DATA_DIR, "--serve", self._url(host)),
            env=os.environ | settings,
            cwd=root,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert member.stdout.readline().startswith("Serving clients")
        if host == "one":
            file = self.directory / "acknowledged"
            self._processes["writer"] = forked.start(WRITER, self._url(host), file, text=True)

    def _stop(self, name: str) -> None:
        if name == "one":
            with self._processes.pop("writer") as writer:
                writer.kill()
        with self._processes.pop(name) as member:
            member.terminate()
            member.wait()
        assert member.returncode == 0

    def _run_until_output_matches(self, host: str, arguments: list[str], expected: str) -> None:
        status = next((status for text, status in FAILURES.items() if text in expected), 0)
        deadline = time.monotonic() + (0 if arguments[1] in RUN_ONCE else SECONDS_MAX)
        flags = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE
        while True:
            result = forked.run(
                *("-m", "unisono.cli.main", *arguments),
                cwd=self.directory / host,
                env=os.environ | {"UNISONO_URL": self._url(host)},
            )
            output = result.stderr + result.stdout
            if result.returncode == status:
                if doctest.OutputChecker().check_output(expected, output, flags):
                    return
            assert time.monotonic() < deadline, f"{arguments}: {result.returncode}\n{output}"
            time.sleep(0.1)


@pytest.mark.long
def test_procedures_work_and_lose_no_acknowledged_write(tmp_path: Path) -> None:
    sections = read_sections()
    assert BEFORE.keys() <= sections.keys()
    assert all(line in "".join(sections.values()) for line in AFTER)
    acknowledged_before: dict[str, set[str]] = {}
    with closing(Machines(tmp_path)) as machines:
        machines.follow(SET_UP)
        for heading, session in sections.items():
            if "Restore a backup" not in acknowledged_before:
                acknowledged_before[heading] = machines.read_acknowledged()
                assert acknowledged_before[heading] <= machines.read_keys("two"), heading
            machines.follow(BEFORE.get(heading, "") + session)
        restored = machines.read_keys("four")
    assert acknowledged_before["Back up and verify"] <= restored
    assert not acknowledged_before["Restore a backup"] <= restored
