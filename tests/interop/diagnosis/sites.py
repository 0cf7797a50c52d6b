"""Clusters in namespaces, and what `status`, doctor and the live page say on their hosts."""

import json
import re
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final, NamedTuple

from tests.cli.browser import Tab, open_page
from tests.interop.engine.device_lab import DeviceLab
from tests.rigs.namespaces.conf import AUTHKEY
from tests.rigs.namespaces.network import SECONDS_MAX, inside
from tests.rigs.namespaces.ring import UNISONO, RingLab
from tests.rigs.processes.programs import Process, wait_until

_MEMBER: Final = (
    "--key-file=/run/key",
    "--data-dir=/run/store",
    "--serve=unix:/run/unisono-member/member.sock",
)
_PATIENCE: Final = "--timeout=3"
_SHIFTED_CLOCK: Final = """import time
_time, _time_ns = time.time, time.time_ns
time.time = lambda: _time() + {0}
time.time_ns = lambda: _time_ns() + {0} * 10**9
"""
_READ_ROWS: Final = """[...document.querySelectorAll("#events li")].map((incident) =>
    [...incident.children].map((row) => [...row.children].map((cell) => cell.textContent)))"""


class Sighting(NamedTuple):
    """What the three tools said on one host at one time."""

    status: str
    doctor: dict[str, Any]
    summary: str
    """The page's title, and the text at its top."""
    page: str

    @property
    def findings(self) -> list[dict[str, Any]]:
        """Doctor's findings about all daemons and the member."""
        return [item for report in self.doctor["daemons"].values() for item in report["findings"]]

    @property
    def notes(self) -> list[str]:
        """Doctor's notes about all daemons and the member."""
        return [note for report in self.doctor["daemons"].values() for note in report["notes"]]

    @property
    def diagnosis(self) -> str:
        """Doctor's verdicts and findings, one on each line."""
        states = [f"{name} is {report['state']}" for name, report in self.doctor["daemons"].items()]
        return "\n".join([*states, *(f"{x['cause']}: {x['text']}" for x in self.findings)])

    def __str__(self) -> str:
        return f"-- status\n{self.status}\n-- doctor\n{self.diagnosis}\n-- page\n{self.summary}"


class Site:
    """A cluster whose first and last node each have a browser that shows their page."""

    def __init__(
        self, lab: RingLab, folder: Path, *, has_daemons: bool = True, has_members: bool = True
    ) -> None:
        self.lab = lab
        self.network = lab.network
        self.healthy, self.failed = lab.nodes[0], lab.nodes[-1]
        self.members: dict[int, Process] = {}
        self.loads: list[Process] = []
        """Processes that only use CPU time."""
        self.is_running = False
        self.skews = dict.fromkeys(lab.nodes, 0)
        """How many seconds the programs of each host add to the wall clock."""
        self._has_daemons, self._has_members = has_daemons, has_members
        self._views: list[Process] = []
        self._tabs: dict[int, Tab] = {}
        self._browsers = ExitStack()
        for n in lab.nodes:
            host = self.network.host(n)
            host.write("/run/key", AUTHKEY[::-1], 0o400)
            host.path("/run/unisono-member").mkdir()
            # Doctor must see neither this machine's daemons nor their files.
            host.check("mount", "-t", "tmpfs", "lab", "/var/lib")
            host.path("/var/lib/corosync").mkdir()
            if not has_daemons:
                host.path("/etc/corosync/corosync.conf").unlink()
        for n in (self.healthy, self.failed):
            (profile := folder / f"browser{n}").mkdir()
            with inside(self.network.host(n).pid):
                self._tabs[n] = self._browsers.enter_context(open_page("about:blank", profile))

    def close(self) -> None:
        """Close the browsers. The lab ends everything else."""
        self._browsers.close()

    def shift_clocks(self, skews: dict[int, int]) -> None:
        """Give the programs that some hosts start from now on a wrong wall clock."""
        self.skews |= skews
        self.lab.wrapper = ("env", "PYTHONPATH=/run/clock")
        for n, seconds in skews.items():
            self.network.host(n).path("/run/clock").mkdir()
            module = self.network.host(n).path("/run/clock/sitecustomize.py")
            module.write_text(_SHIFTED_CLOCK.format(seconds))

    def boot(self) -> None:
        """Start every process that the hosts run, and open the pages."""
        self.is_running = True
        if self._has_daemons:
            self.lab.start(client=False)
            for n in self.lab.nodes:
                self._await_log(self.lab.log(n), rf"Members\[{len(self.lab.nodes)}\]")
        if isinstance(self.lab, DeviceLab):
            self.lab.start_program()
        if self._has_members:
            for n in self.lab.nodes:
                self.start_member(n)
            for n in self.lab.nodes:
                self._await_log(self._log(n, "member"), r"unisono\.connect\(")
            self.network.host(self.healthy).check(UNISONO, "admin", "end-lock-delay", "--yes")
        for n in (self.healthy, self.failed):
            self._open_page(n)

    def power_off(self) -> None:
        """End every process at once, and so all memory of incidents, and mend the network."""
        programs = self.lab.programs if isinstance(self.lab, DeviceLab) else {}
        processes = [*self._views, *self.loads, *self.members.values(), *programs.values()]
        processes += self.lab.daemons.values()
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for process in processes:
                process.send_signal(number)
        for process in processes:
            process.wait(SECONDS_MAX)
        for table in (self._views, self.loads, self.members, programs, self.lab.daemons):
            table.clear()
        for n in self.lab.nodes:
            self.lab.log(n).unlink(missing_ok=True)
        self.mend_network()
        self.is_running = False

    def mend_network(self) -> None:
        """Remove all faults from the network."""
        self.network.heal()
        self.network.drop_on_switch()

    def start_member(self, n: int) -> None:
        """Start the member of host `n`, on its daemon if the hosts have one."""
        peers = [f"{self.network.addresses(peer)[0]}:7000" for peer in self.lab.nodes]
        ring = ["--daemon"] if self._has_daemons else ["--failover-timeout=2", "--peers", *peers]
        self._log(n, "member").unlink(missing_ok=True)
        self.members[n] = self.network.host(n).start(
            *self.lab.wrapper, UNISONO, "member", *_MEMBER, *ring, log=self._log(n, "member")
        )

    def look(self) -> dict[int, Sighting]:
        """Run the tools on the healthy and the failed host."""
        with ThreadPoolExecutor(4) as pool:

            def ask(n: int, *argv: str) -> Callable[[], Any]:
                return pool.submit(self.lab.run, n, UNISONO, *argv, _PATIENCE).result

            asked = {
                n: (ask(n, "status", "--seconds=0"), ask(n, "doctor", "--json", "--since=0"))
                for n in self._tabs
            }
        return {
            n: Sighting(
                status().stdout + status().stderr,
                json.loads(doctor().stdout),
                self.read_summary(n),
                self._tabs[n].text("body"),
            )
            for n, (status, doctor) in asked.items()
        }

    def read_summary(self, n: int) -> str:
        """Return the title of the page on host `n`, and the text at its top."""
        return f"{self._tabs[n].evaluate('document.title')}\n{self._tabs[n].text('#summary')}"

    def read_json(self, n: int, *argv: str) -> dict[str, Any]:
        """Run a command with `--json` on host `n`."""
        return json.loads(self.lab.run(n, *self.lab.wrapper, UNISONO, *argv, "--json").stdout)

    def await_voters(self) -> None:
        """Wait until the healthy host's page shows that all voters are present."""
        tab, size = self._tabs[self.healthy], len(self.lab.nodes)
        tab.await_text("#store:not(.old)", f"{size} of {size} present")

    def read_history(self, n: int) -> list[dict[str, Any]]:
        """Return the incidents that the page on host `n` shows, in the format of `--json`."""
        now = time.time() + self.skews[n]
        incidents = []
        for (at, *cause), *rows in self._tabs[n].evaluate(_READ_ROWS)[::-1]:
            consequences = [_parse_row(now, own or at, *rest) for own, *rest in rows]
            incidents.append(_parse_row(now, at, *cause) | {"consequences": consequences})
        return incidents

    def _open_page(self, n: int) -> None:
        host, log = self.network.host(n), self._log(n, "view")
        log.unlink(missing_ok=True)
        self._views.append(host.start(*self.lab.wrapper, UNISONO, "view", log=log))
        address = self._await_log(log, r"http://\S+")
        self._tabs[n].call("Page.navigate", url=address)

    def _log(self, n: int, name: str) -> Path:
        return self.network.host(n).path(f"/run/{name}.log")

    @staticmethod
    def _await_log(log: Path, pattern: str) -> str:
        wait_until(lambda: re.search(pattern, log.read_text()), describe=log.read_text, pause=0.1)
        return re.findall(pattern, log.read_text())[0]


def _parse_row(now: float, at: str, text: str, extent: str) -> dict[str, Any]:
    """Read a row of the page. It shows an end only for what has lasted ten seconds."""

    def parse(pattern: str, shown: str) -> float | None:
        if match := re.search(pattern.format(r"[^,]*?(\d\d):(\d\d):(\d\d)"), shown):
            today = time.localtime(now)
            moment = time.mktime((*today[:3], *map(int, match.groups()), *today[6:])) + 0.5
            return moment - 86_400 * (moment > now + 60)
        return None

    start = parse("{}", at)
    assert start is not None
    count = re.search(r"(\d+) times", extent)
    return {
        "text": text,
        "start": start,
        "margin_seconds": start - (parse("from {}", extent) or start),
        "end": parse("until {}", extent),
        "is_ongoing": "ongoing" in extent,
        "count": int(count[1]) if count else 1,
    }
