"""Plays a history to a ring of Corosync daemons and to a ring of ours, and compares each step."""

import re
import shutil
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from itertools import count
from typing import Any, Final

from tests.interop.engine.configurations.histories import File, History, render
from tests.interop.engine.configurations.known import KNOWN, Difference, Played
from tests.rigs.namespaces.conf import CONF_PATH
from tests.rigs.namespaces.ring import DAEMONS, RingLab

_VOTES: Final = {
    "expected": "Highest expected",
    "total": "Total votes",
    "quorum": "Quorum",
}
_FLAGS: Final = (
    "Quorate",
    "2Node",
    "WaitForAll",
    "LastManStanding",
    "AutoTieBreaker",
    "AllowDownscale",
)
_NOT_TIMERS: Final = re.compile(
    "downcheck|max_network_delay|failover_timeout|mcastport|knet_compression|block_|cancel_"
)
"""The runtime keys that are no timers, or that only one daemon has (see test_cmap_keys.py)."""


class Ring:
    """The daemons of one implementation."""

    def __init__(self, lab: RingLab, command: Sequence[str]) -> None:
        self.lab, self._command, self._marks = lab, command, count()

    def write(self, file: File) -> None:
        for n in self.lab.nodes:
            host = self.lab.network.host(n)
            host.write(f"{CONF_PATH}.new", render(file)).replace(host.path(CONF_PATH))

    def play(self, step: Played, host: int) -> bool:
        """Play a step, and return whether the daemons have accepted its file."""
        lab, last = self.lab, self.lab.nodes[-1]
        if step.action == "start":
            self._wipe()
            self.write(step.file)
            return all(map(self._start, lab.nodes))
        if step.action == "reload":
            self.write(step.file)
            return lab.run(host, "corosync-cfgtool", "-R").returncode == 0
        if last not in lab.daemons:
            return self._start(last)
        lab.stop(last)
        lab.wait_views(lab.daemons)
        return True

    def _wipe(self) -> None:
        for n in [*self.lab.daemons]:
            self.lab.kill(n)
        for n in self.lab.nodes:
            for directory in ("/var/lib/corosync", "/dev/shm"):
                for path in self.lab.network.host(n).path(directory).iterdir():
                    shutil.rmtree(path) if path.is_dir() else path.unlink()

    def _start(self, n: int) -> bool:
        lab = self.lab
        daemon = lab.network.host(n).start(*self._command, log=lab.log(n))

        def has_decided() -> bool:
            members = lab.run(n, "corosync-cmapctl", "runtime.members.").stdout
            return "joined" in members or daemon.poll() is not None

        lab.wait(f"daemon {n} runs or exits", has_decided)
        if daemon.returncode is not None:
            assert daemon.returncode > 0, lab.describe()
            return False
        lab.daemons[n] = daemon
        lab.join(n)
        lab.wait_views(lab.daemons)
        return True

    def observe(self) -> dict[int, dict[str, Any]]:
        """Return the votes and timers of each running node, once the last step has had its effect.

        Votes travel in the same order as a group's messages. The first round of marks shows that
        every node has seen the step, and the second that their answers have been delivered.
        """
        lab = self.lab
        for n in [*lab.clients] * 2:
            label = f"mark{next(self._marks)}"
            lab.clients[n].write_command(f"mark {label}")
            lab.wait(label, lambda label=label: self._has_mark(label))
        return {n: self._read(n) for n in lab.daemons}

    def _has_mark(self, label: str) -> bool:
        return all(client.last("mark", label=label) for client in self.lab.clients.values())

    def _read(self, n: int) -> dict[str, Any]:
        status = ""

        def has_answered() -> bool:  # a daemon that has just been paused asks for a retry
            nonlocal status
            status = self.lab.run(n, "corosync-quorumtool", "-s", "-i").stdout
            return "Total votes" in status

        self.lab.wait(f"the votes of node {n}", has_answered)
        lines = dict(re.findall(r"(?m)^([\w ]+): *(.*)$", status))
        seen: dict[str, Any] = {name: int(lines[line].split()[0]) for name, line in _VOTES.items()}
        seen |= {flag: flag in lines["Flags"].split() for flag in _FLAGS}
        keys = self.lab.network.host(n).check("corosync-cmapctl", "runtime.config.totem.")
        timers = re.findall(r"(?m)^runtime\.config\.(\S+) \(u32\) = (\d+)$", keys)
        assert timers, keys
        return seen | {key: int(value) for key, value in timers if not _NOT_TIMERS.search(key)}


def _compare(
    played: list[Played], ours: dict[str, Any], theirs: dict[str, Any]
) -> Iterator[Difference]:
    has_knet = "totem.transport" not in played[0].file
    for name in sorted(ours.keys() | theirs.keys()):
        if ours.get(name) != theirs.get(name) and (has_knet or ".knet_" not in name):
            yield Difference(name, ours, theirs, played)


def _compare_rings(played: list[Played], rings: list[Ring]) -> list[Difference]:
    for ring in rings:
        ring.write(played[-1].file)  # in place of one that both have refused
    ours, theirs = (ring.observe() for ring in rings)
    return [each for n in ours for each in _compare(played, ours[n], theirs[n])]


def _explain(difference: Difference) -> str:
    case = next((case for case, covers in KNOWN.items() if covers(difference)), None)
    assert case, f"unlisted difference in {difference}"
    return case


def play(
    history: History,
    corosync: Sequence[str] = DAEMONS["c"],
    unisono: Sequence[str] = DAEMONS["r"],
    trace: Callable[[str], object] | None = None,
) -> Counter[str]:
    """Return how often each verdict and each known difference occurred.

    Once the two rings differ in their file or their votes, the next step starts both afresh. A
    known difference therefore cannot excuse what happens later.

    Raises:
        AssertionError: At the first difference that is not in `KNOWN`.
    """
    events: Counter[str] = Counter()
    agreed = history.file
    played: list[Played] = []  # the steps that both rings have accepted since their start
    with ExitStack() as stack:
        rings = [
            Ring(stack.enter_context(RingLab(kind * history.hosts)), command)
            for kind, command in (("r", unisono), ("c", corosync))
        ]
        for step in history.steps:
            action = step.action if played else "start"
            now = Played(action, agreed if action == "bounce" else step.edit(agreed))
            played = [] if action == "start" else played
            ours, theirs = ({"accepted": ring.play(now, step.host)} for ring in rings)
            differences = [*_compare([*played, now], ours, theirs)]
            played = [*played, now] if ours["accepted"] else played
            if played and not differences:
                differences = _compare_rings(played, rings)
            verdict = f"{action} {'accepted' if ours['accepted'] else 'refused'}"
            cases = {_explain(each) for each in differences}
            events.update([verdict, *cases])
            if trace:
                trace(f"{verdict}: {now.file}\n    known differences: {sorted(cases)}")
            played = played if all(each.is_timer for each in differences) else []
            agreed = played[-1].file if played else agreed
    return events
