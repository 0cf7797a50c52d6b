"""Key slots: the settings under which packets are sent, and beside them those of changes.

Interface:   `seal` sends; `open` and `open_run` read; `prepare`, `switch`, `finish` change;
             `are_others_ahead` says that somebody sends under what was prepared here.
Corosync:    libknet/crypto.c, which has two slots; threads_rx.c.
Invariants:  packets in clear are read only while some of the settings have no protection, and after
             everything else was tried. An HMAC alone does not tell whose settings they are: two
             ciphers may have the same key and hash, so that what opens must look like a packet.
"""

from typing import NamedTuple

from unisono._base.datagram_batch import DatagramBatch
from unisono._base.errors import WireError
from unisono._engine.limits import KNET_CRYPTO_SLOTS_MAX
from unisono._engine.net.knet.context import Entropy
from unisono._engine.net.knet.packet_seal import PacketCrypto, Seal, make_seal
from unisono._engine.net.knet.wire.packets import is_packet


class _Slot(NamedTuple):
    crypto: PacketCrypto
    seal: Seal


class KeySlots:
    """Those of one node."""

    __slots__ = (
        "_entropy", "_others", "_prepared", "_readers", "_run_readers", "are_others_ahead",
        "crypto", "seal",
    )  # fmt: skip

    def __init__(self, crypto: PacketCrypto, entropy: Entropy) -> None:
        self._entropy = entropy
        self.crypto = crypto
        """The settings in use."""
        self.seal = make_seal(crypto, entropy)
        self._others: list[_Slot] = []
        """The oldest first."""
        self._prepared: _Slot | None = None
        """One of the others: it will be used next."""
        self.are_others_ahead = False
        self._readers: tuple[Seal, ...] = (self.seal,)
        self._run_readers: tuple[Seal, ...] = self._readers
        """Those that may read several packets at once."""

    def prepare(self, crypto: PacketCrypto) -> None:
        """Read packets under these settings, too; those in use take back what was prepared."""
        before, self._prepared = self._prepared, None
        if crypto != self.crypto:
            known = [slot for slot in self._others if slot.crypto == crypto]
            self._prepared = known[0] if known else _Slot(crypto, make_seal(crypto, self._entropy))
        self._others = [slot for slot in self._others if slot not in (before, self._prepared)]
        if self._prepared is not None:
            self._others.append(self._prepared)
        del self._others[: 1 - KNET_CRYPTO_SLOTS_MAX]
        self._order()

    def switch(self) -> bool:
        """Send under the settings that were prepared; False when there are none, or it does."""
        self.are_others_ahead = False
        if self._prepared is None:
            return False
        self._others.remove(self._prepared)
        self._others.append(_Slot(self.crypto, self.seal))
        self.crypto, self.seal = self._prepared
        self._prepared = None
        self._order()
        return True

    def finish(self) -> None:
        """Forget the former settings; what was prepared for the next change stays."""
        self._others = [] if self._prepared is None else [self._prepared]
        self._order()

    def _order(self) -> None:
        """In clear everything opens: that comes last."""
        slots = [_Slot(self.crypto, self.seal), *reversed(self._others)]
        slots.sort(key=lambda slot: slot.crypto.is_clear)
        self._readers = tuple([slot.seal for slot in slots])
        # Of a run that its sender began before it changed to clear, both parts would open in clear.
        protected = tuple([slot.seal for slot in slots if not slot.crypto.is_clear])
        self._run_readers = protected if len(slots) > 1 else self._readers

    @property
    def are_several(self) -> bool:
        """Whether `seal` alone cannot tell what a packet is."""
        return len(self._readers) > 1

    def open(self, packet: bytes) -> bytes:
        """The plain packet; WireError."""
        if len(self._readers) == 1 and not self.crypto.is_clear:
            return self.seal.open(packet)
        for reader in self._readers:
            try:
                plain = reader.open(packet)
            except WireError:
                continue
            if is_packet(plain):
                self._note(reader)
                return plain
        raise WireError("packet under other settings")

    def open_run(self, run: DatagramBatch) -> list[bytes] | None:
        """All packets of one read; None if not all open under the same settings."""
        for reader in self._run_readers:
            packets = reader.open_run(run)
            if packets is not None and all(map(is_packet, packets)):
                self._note(reader)
                return packets
        return None

    def _note(self, reader: Seal) -> None:
        if self._prepared is not None and reader is self._prepared.seal:
            self.are_others_ahead = True
