"""The commands of docs/how-to/two-hypervisors.md, and how a test runs each of them."""

import re
from pathlib import Path
from textwrap import dedent
from typing import Final, NamedTuple

PAGE: Final = Path(__file__).parents[4] / "docs" / "how-to" / "two-hypervisors.md"
PLACES: Final = {
    "hosts": ("kvm1", "kvm2"),
    "VMs": ("web1", "web2"),
    **{name: (name,) for name in ("kvm1", "kvm2", "web1", "web2")},
}
"""The machines that each prompt stands for."""
REAL: Final = ("fence_xvm", "passwd", "pcs", "unisono", "unisono-fenced", "virsh")
"""The programs that run as they are."""
STAND_INS: Final = {
    "apt": "unpacks this tree's programs and units, and starts the services that Debian would",
    "systemctl": "runs the installed unit files; pcs and pcsd call it too",
    "rsync": "copies between the machines' file systems",
    "reboot": "stops all units and cuts the power; the test decides when the host is back",
    "poweroff": "does the same",
}
"""The programs that cannot work in a namespace, and what happens instead."""
REWRITES: Final = {
    "qemu+ssh:": "qemu+tcp:",  # there is no sshd
    "lanplus=1": "lanplus=1 cipher=3",  # asking the simulated BMC for its ciphers takes 10 s
}
TYPED: Final = {
    "passwd": "tiger-lily\ntiger-lily\n",
    "pcs host auth": "tiger-lily\n",
    "pcs cluster destroy": "yes\n",
    "pcs stonith confirm": "yes\n",
    "pcs quorum unblock": "yes\n",
}
"""What the administrator types when a command asks."""


class Command(NamedTuple):
    place: str
    line: str
    output: str
    """The documented output, in which `...` is a wildcard. If it is empty, any output will do."""

    @property
    def program(self) -> str:
        return self.line.split()[0]

    @property
    def typed(self) -> str:
        return next((text for start, text in TYPED.items() if self.line.startswith(start)), "")


Block = list[Command]


def read_sections(text: str) -> dict[str, list[Block]]:
    """Return the code blocks under each heading that has any.

    Raises:
        ValueError: If a block has anything that the test could not run.
    """
    sections = {
        section.partition("\n")[0]: [
            _parse(dedent(block)) for block in re.findall(r"(?s)```.*?\n(.*?) *```", section)
        ]
        for section in text.split("\n## ")
    }
    return {heading: blocks for heading, blocks in sections.items() if blocks}


def _parse(block: str) -> Block:
    before, *parts = re.split(r"(?m)^(?:\[(\w+)\])?[#$] (.*)\n", block)
    commands = [Command(*parts[index : index + 3]) for index in range(0, len(parts), 3)]
    if before:
        raise ValueError(f"not a command: {before}")
    for command in commands:
        if command.place not in PLACES:
            raise ValueError(f"unknown machine for: {command.line}")
        is_compound = re.search(r"[;|&`$]", re.sub(r'"[^"]*"', "", command.line))
        if is_compound or command.program not in (*REAL, *STAND_INS):
            raise ValueError(f"unknown command: {command.line}")
    return commands
