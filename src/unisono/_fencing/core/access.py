"""Access: which machines somebody may switch, by the groups of fence_virt.conf.

Corosync:    fence-agents agents/virt/server/static_map.c.
Invariants:  a machine counts by its name and by its UUID alike; what a machine's own key has signed
             is that machine's request, whatever address it comes from.
"""

import ipaddress
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from unisono._fencing.core.backend import Machine
from unisono._fencing.core.configuration import machine_id
from unisono._fencing.core.settings import GroupSettings


class Source(NamedTuple):
    """Who asks."""

    address: str = ""
    """IP address, or context id of a machine for vsock; empty over a serial port."""
    key: str = ""
    """Label of the machine's own key that has signed; empty for the key of all."""
    machine: str = ""
    """UUID of the machine whose serial port it is."""
    machine_name: str = ""

    def __str__(self) -> str:
        if self.machine:
            return f"machine {self.machine_name or self.machine}"
        return f"{self.address} with the key {self.key}" if self.key else self.address


class Access:
    """The groups of one configuration."""

    def __init__(self, groups: Sequence[GroupSettings] | None) -> None:
        """Without groups everybody may switch everything."""
        self._groups = groups

    @property
    def is_open(self) -> bool:
        """Whether nobody is ever refused, so that nobody needs to look for the machine first."""
        return self._groups is None

    def may_switch(self, source: Source, target: str, machine: Machine | None) -> bool:
        """Whether one group has both; `machine` is what `target` means, if that is known."""
        names = {machine_id(target)}
        if machine is not None:
            names |= {machine.name, machine.uuid}
        return self._groups is None or any(
            not names.isdisjoint(group.machines) for group in self._groups_of(source)
        )

    def visible(self, source: Source, machines: Iterable[Machine]) -> list[Machine]:
        """Those that it may switch."""
        return [each for each in machines if self.may_switch(source, each.name, each)]

    def _groups_of(self, source: Source) -> list[GroupSettings]:
        return [group for group in self._groups or () if _is_member(group, source)]


def _is_member(group: GroupSettings, source: Source) -> bool:
    if source.machine:
        return not group.machines.isdisjoint((source.machine, source.machine_name))
    if source.key:
        return source.key in group.keys
    if source.address in group.sources:
        return True
    if not group.networks:
        return False
    try:
        address = ipaddress.ip_address(source.address)
    except ValueError:
        return False
    return any(address in network for network in group.networks)
