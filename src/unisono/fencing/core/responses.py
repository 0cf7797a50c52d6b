"""Encodes outcomes and VM lists for fence agents.

An unknown VM is reported as off only if the configuration asks for that. See include/xvm.h and
server/mcast.c in fence-agents' agents/virt.
"""

from collections.abc import Iterable
from typing import Final

from unisono.fencing.core.backend import Machine, Outcome
from unisono.fencing.wire.protocol import (
    DENIED,
    EXPLANATION_BYTES_MAX,
    FAIL,
    HOSTS_END,
    NAME_BYTES_MAX,
    STATUS,
    STATUS_OFF,
    SUCCESS,
    encode_host,
)

RUNNING: Final = 1
SHUT_OFF: Final = 5
"""Power states in a VM list, with the values of libvirt's virDomainState."""
_RESULTS: Final = {
    Outcome.DONE: SUCCESS,
    Outcome.FAILED: FAIL,
    Outcome.IS_OFF: STATUS_OFF,
    Outcome.DENIED: DENIED,
    Outcome.SILENT: None,
}


def encode_result(outcome: Outcome, action: int, unknown: str) -> int | None:
    """Return the result code for an outcome, or None if no response should be sent.

    `unknown` is the value of fence_virtd.unknown. "silent" is treated like "fail" here: it takes
    effect before the callback, and an agent that is already connected waits for no other host.
    """
    if outcome is not Outcome.UNKNOWN:
        return _RESULTS[outcome]
    return STATUS_OFF if unknown == "off" and action == STATUS else FAIL


def encode_explanation(reason: str) -> bytes:
    """Encode the text that follows the result code EXPLANATION."""
    return reason.replace("\n", " ").encode(errors="replace")[: EXPLANATION_BYTES_MAX - 1] + b"\n"


def encode_machines(machines: Iterable[Machine]) -> bytes:
    """Encode a VM list sorted by name, including the terminating record."""
    ordered = sorted(machines, key=lambda vm: vm.name.lower())
    records = (
        encode_host(_truncate(vm.name), vm.uuid, RUNNING if vm.is_on else SHUT_OFF)
        for vm in ordered
        if vm.name or vm.uuid
    )
    return b"".join((*records, HOSTS_END))


def _truncate(name: str) -> str:
    """Truncate a name to fit a list entry. The VM can still be addressed by its UUID."""
    data = name.encode("utf-8", "surrogateescape")
    return name if len(data) <= NAME_BYTES_MAX else data[:NAME_BYTES_MAX].decode("utf-8", "ignore")
