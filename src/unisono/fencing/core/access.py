"""Access control based on the `groups` section of fence_virt.conf.

A group may list a VM by name or by UUID. A request signed with a per-VM key is attributed to that
key, whatever its source address. Corresponds to agents/virt/server/static_map.c in fence-agents.
"""

import ipaddress
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from unisono.fencing.core.backend import Machine
from unisono.fencing.core.configuration import normalize_vm_id
from unisono.fencing.core.schema import GroupSettings


class Source(NamedTuple):
    """The identity of a requester."""

    address: str = ""
    """IP address or vsock context ID; empty for a serial port."""
    key: str = ""
    """Label of the per-VM key that signed the request; empty for the shared key."""
    machine: str = ""
    """UUID of the VM that owns the serial port on which the request arrived."""
    machine_name: str = ""

    def __str__(self) -> str:
        if self.machine:
            return f"machine {self.machine_name or self.machine}"
        return f"{self.address} (key {self.key})" if self.key else self.address


class Access:
    """Decides which requesters may fence which VMs."""

    def __init__(self, groups: Sequence[GroupSettings] | None) -> None:
        """Use the given groups, or allow every request if `groups` is None."""
        self._groups = groups

    @property
    def allows_all(self) -> bool:
        """Whether every request is allowed, in which case the VM need not be looked up."""
        return self._groups is None

    def may_fence(self, source: Source, target: str, machine: Machine | None) -> bool:
        """Return True if a group contains both the requester and the target.

        `machine` is the VM that `target` resolves to, or None if it could not be resolved.
        """
        names = {normalize_vm_id(target)}
        if machine is not None:
            names |= {machine.name, machine.uuid}
        return self._groups is None or any(
            not names.isdisjoint(group.machines) for group in self._groups_of(source)
        )

    def visible(self, source: Source, machines: Iterable[Machine]) -> list[Machine]:
        """Return the VMs that `source` may fence."""
        return [vm for vm in machines if self.may_fence(source, vm.name, vm)]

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
