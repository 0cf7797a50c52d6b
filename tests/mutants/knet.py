"""Mutants of the knet transport: sequence numbers, fragments, key slots, restarts and path MTU."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono.engine.net.knet.crypto import HmacSeal, KeySlots
from unisono.engine.net.knet.host import Host

KNET: Final = (
    Mutant(
        "next-key-not-read",
        "Packets under the prepared key are rejected until the switch.",
        KeySlots,
        "prepare",
        "self._rebuild_readers()",
        "pass",
        profile="knet_keys",
    ),
    Mutant(
        "copies-are-messages",
        "Duplicate messages from other links are delivered.",
        Host,
        "try_single_packet",
        "not self._window.accept(seq, now)",
        "self._window.accept(seq, now) is None",
        profile="knet_keys",
    ),
    Mutant(
        "last-piece-not-awaited",
        "A message is considered complete with one fragment missing.",
        Host,
        "_reassemble",
        "if len(run) == first.fragments:",
        "if len(run) >= first.fragments - 1:",
        profile="lossy",
    ),
    Mutant(
        "probes-are-small",
        "MTU probes are not padded.",
        Host,
        "make_mtu_probe",
        "max(0, plain_bytes - MTU_BYTES)",
        "0",
    ),
    Mutant(
        "seal-not-looked-at",
        "The HMAC is not verified.",
        HmacSeal,
        "_verify",
        "mac.verify(packet[size:])",
        "pass",
    ),
)
