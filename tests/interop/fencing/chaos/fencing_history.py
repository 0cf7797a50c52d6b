"""The record of the hosts' fencings, and the two ways in which the daemons read it.

Hosts with an even number have a `confirm_command`. The others have stand-ins for Pacemaker's tools,
because a real Pacemaker would fence by its own plan and not by the generator's.
"""

import time
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from tests.interop.fencing.chaos.layouts import Layout

POWER_AGENT: Final = "fence_ipmilan"
STORAGE_AGENT: Final = "fence_scsi"
_TOOLS: Final = {
    "last-fenced": '[ ! -e "$1.last" ] || cat "$1.last"',
    "stonith_admin": """
case "$1" in
  --history) echo "<pacemaker-result><fence_history>"; cat events
             echo '</fence_history><status code="0" message="OK"/></pacemaker-result>' ;;
  --list*) echo '<pacemaker-result><item name="device">device</item></pacemaker-result>' ;;
  *) exit 64 ;;
esac""",
    "cibadmin": r"""
case "$*" in
  *nodes/node?@id*) grep -o "<node id=\"$(echo "$*" | tr -dc 0-9)\"[^>]*>" cib || exit 105 ;;
  *) cat cib ;;
esac""",
}
_CIB: Final = """<cib epoch="1"><configuration><crm_config/><nodes>{nodes}</nodes><resources>
<primitive id="device" class="stonith" type="{agent}"/></resources></configuration>
<status>{states}</status></cib>
"""
_EVENT: Final = (
    '<fence_event action="off" target="host{host}" client="pacemaker-controld" origin="host1" '
    'status="success" completed="{time}"/>\n'
)


class FencingHistory:
    def __init__(self, layout: Layout, directory: Path) -> None:
        self.directory = directory
        """Contains the tools, and must come first in the daemons' PATH."""
        self.agent = POWER_AGENT
        self.misdated: set[int] = set()
        """The hosts that have an entry with a wrong date."""
        self._expected = dict.fromkeys(sorted(layout.hosts), "member")
        self._events = ""
        directory.mkdir()
        for name, script in _TOOLS.items():
            (directory / name).write_text(f'#!/bin/sh\ncd "{directory}"\n{script}\n')
            (directory / name).chmod(0o755)
        self._write("events", "")
        self.use_agent(POWER_AGENT)

    def settings(self, host: int) -> str:
        """Return the settings that make a host read this history."""
        command = f'pacemaker = "no"; confirm_command = "{self.directory}/last-fenced";'
        return "" if host % 2 else command

    def use_agent(self, agent: str) -> None:
        """Change the type of Pacemaker's fence device."""
        self.agent = agent
        self._write_cib()

    def note_members(self, hosts: Iterable[int]) -> None:
        self._expected |= dict.fromkeys(hosts, "member")
        self._write_cib()

    def record(self, host: int, clock_error_seconds: float = 0) -> None:
        """Add a fencing by the current device. A `confirm_command` reports only power fencing."""
        seconds = time.time() + clock_error_seconds
        if clock_error_seconds:
            self.misdated.add(host)
        date = datetime.fromtimestamp(seconds, UTC).strftime("%F %TZ")
        self._events = _EVENT.format(host=host, time=date) + self._events
        self._write("events", self._events)
        if self.agent == POWER_AGENT:
            self._write(f"host{host}.last", f"{seconds}\n")
        self._expected[host] = "down"
        self._write_cib()

    def _write_cib(self) -> None:
        nodes = "".join(f'<node id="{n}" uname="host{n}"/>' for n in self._expected)
        states = "".join(
            f'<node_state id="{n}" uname="host{n}" expected="{expected}"/>'
            for n, expected in self._expected.items()
        )
        self._write("cib", _CIB.format(nodes=nodes, agent=self.agent, states=states))

    def _write(self, name: str, text: str) -> None:
        (self.directory / "new").write_text(text)
        (self.directory / "new").replace(self.directory / name)
