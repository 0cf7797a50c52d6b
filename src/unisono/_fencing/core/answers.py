"""Answers: results as the bytes that agents know, and lists of machines as their records.

Corosync:    fence-agents agents/virt/include/xvm.h, server/mcast.c.
Invariants:  of an unknown machine nobody hears that it is off, unless the configuration says so.
"""

from collections.abc import Iterable
from typing import Final

from unisono._fencing.core.backend import Machine, Outcome
from unisono._fencing.wire.protocol import (
    DENIED,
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
"""States of machines in a list, as libvirt numbers them."""
_RESULTS: Final = {
    Outcome.DONE: SUCCESS,
    Outcome.FAILED: FAIL,
    Outcome.IS_OFF: STATUS_OFF,
    Outcome.DENIED: DENIED,
    Outcome.SILENT: None,
}


def encode_result(outcome: Outcome, action: int, unknown: str) -> int | None:
    """The byte that answers a request; None: no answer. `unknown` is fence_virtd.unknown.

    An agent that has come as far as this has no other host to hear from: who is to be silent about
    unknown machines was so before.
    """
    if outcome is not Outcome.UNKNOWN:
        return _RESULTS[outcome]
    return STATUS_OFF if unknown == "off" and action == STATUS else FAIL


def encode_machines(machines: Iterable[Machine]) -> bytes:
    """A whole list behind its result: records, and what ends them."""
    ordered = sorted(machines, key=lambda each: each.name.lower())
    records = (
        encode_host(_cut(each.name), each.uuid, RUNNING if each.is_on else SHUT_OFF)
        for each in ordered
        if each.name or each.uuid
    )
    return b"".join((*records, HOSTS_END))


def _cut(name: str) -> str:
    """What fits of a name; by its UUID the machine can still be meant."""
    data = name.encode("utf-8", "surrogateescape")
    return name if len(data) <= NAME_BYTES_MAX else data[:NAME_BYTES_MAX].decode("utf-8", "ignore")
