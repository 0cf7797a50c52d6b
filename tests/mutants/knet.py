"""Mutants of the knet transport: sequence numbers, fragments, key slots, restarts and path MTU."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._engine.net.knet.host import Host
from unisono._engine.net.knet.key_slots import KeySlots
from unisono._engine.net.knet.machine import KnetTransport
from unisono._engine.net.knet.packet_seal import Signature

KNET: Final = (
    Mutant(
        "next-key-not-read",
        "Packets under the new key are read only when this node sends under it.",
        KeySlots,
        "prepare",
        "self._rebuild_readers()",
        "pass",
        profile="knet_keys",
    ),
    Mutant(
        "copies-are-messages",
        "A message counts as new whenever it comes whole, over whichever link.",
        Host,
        "on_whole",
        "not self._window.accept(seq, now)",
        "self._window.accept(seq, now) is None",
        profile="knet_keys",
    ),
    Mutant(
        "last-piece-not-awaited",
        "A message is whole when all its pieces but one have come in a row.",
        Host,
        "_reassemble",
        "if len(run) == first.fragments:",
        "if len(run) >= first.fragments - 1:",
        profile="lossy",
    ),
    Mutant(
        "gone-for-good",
        "Nobody asks any more whether a daemon that has ended is there again.",
        KnetTransport,
        "_update_host",
        "self._start_host(host, now)",
        "pass",
    ),
    Mutant(
        "probes-are-small",
        "A question whether large packets arrive is itself a small one.",
        Host,
        "make_mtu_probe",
        "max(0, plain_bytes - MTU_BYTES)",
        "0",
    ),
    Mutant(
        "seal-not-looked-at",
        "A packet opens whatever its HMAC is.",
        Signature,
        "_verify",
        "mac.verify(packet[size:])",
        "pass",
    ),
)
