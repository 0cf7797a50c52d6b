"""The active crypto settings, and those that are also accepted during a live change.

Plaintext is accepted only while one of the settings is unprotected, and is tried last. A valid HMAC
does not identify the settings, because two ciphers may share key and hash, so the decrypted data
must also look like a packet. See libknet's crypto.c, which has two slots, and threads_rx.c.
"""

from typing import NamedTuple

from unisono._base.errors import WireError
from unisono.engine.limits import KNET_CRYPTO_SLOTS_MAX
from unisono.engine.net.knet.context import Entropy
from unisono.engine.net.knet.packet_seal import PacketCrypto, Seal, make_seal
from unisono.engine.net.knet.wire.packets import is_packet
from unisono.engine.net.links.datagram_batch import DatagramBatch


class _Slot(NamedTuple):
    crypto: PacketCrypto
    seal: Seal


class KeySlots:
    """The crypto settings with which one node sends and receives."""

    __slots__ = (
        "_batch_readers", "_entropy", "_expected", "_others", "_prepared", "_readers", "crypto",
        "peer_has_switched", "seal",
    )  # fmt: skip

    def __init__(self, crypto: PacketCrypto, entropy: Entropy) -> None:
        self._entropy = entropy
        self.crypto = crypto
        """The settings used for sending."""
        self.seal = make_seal(crypto, entropy)
        self._others: list[_Slot] = []
        """The other accepted settings, oldest first."""
        self._prepared: _Slot | None = None
        """The entry of `_others` that the next `switch` activates."""
        self._expected: _Slot | None = None
        """The settings of the latest proposed reload, until they are prepared."""
        self.peer_has_switched = False
        self._readers: tuple[Seal, ...] = (self.seal,)
        self._batch_readers: tuple[Seal, ...] = self._readers
        """The seals that may be used to decrypt a whole batch."""

    def expect(self, crypto: PacketCrypto) -> None:
        """Also accept packets under `crypto`, but only while plaintext is accepted.

        A packet with an HMAC and no cipher would otherwise pass as plaintext, and its HMAC would
        become part of the message.
        """
        self._expected = (
            None if crypto.is_clear else _Slot(crypto, make_seal(crypto, self._entropy))
        )
        self._rebuild_readers()

    def prepare(self, crypto: PacketCrypto) -> None:
        """Also accept packets under `crypto`; passing the active settings cancels a change."""
        if self._expected is not None and self._expected.crypto == crypto:
            self._expected = None
        previous, self._prepared = self._prepared, None
        if crypto != self.crypto:
            known = [slot for slot in self._others if slot.crypto == crypto]
            self._prepared = known[0] if known else _Slot(crypto, make_seal(crypto, self._entropy))
        self._others = [slot for slot in self._others if slot not in (previous, self._prepared)]
        if self._prepared is not None:
            self._others.append(self._prepared)
        del self._others[: 1 - KNET_CRYPTO_SLOTS_MAX]
        self._rebuild_readers()

    def switch(self) -> bool:
        """Start sending with the prepared settings, or return False if there are none."""
        self.peer_has_switched = False
        if self._prepared is None:
            return False
        self._others.remove(self._prepared)
        self._others.append(_Slot(self.crypto, self.seal))
        self.crypto, self.seal = self._prepared
        self._prepared = None
        self._rebuild_readers()
        return True

    def finish(self) -> None:
        """Stop accepting the previous settings, but keep any prepared for the next change."""
        self._others = [] if self._prepared is None else [self._prepared]
        self._rebuild_readers()

    def _rebuild_readers(self) -> None:
        """Rebuild the list of seals to try, with plaintext last because it accepts anything."""
        slots = [_Slot(self.crypto, self.seal), *reversed(self._others)]
        if self._expected is not None and any(slot.crypto.is_clear for slot in slots):
            slots.append(self._expected)
        slots.sort(key=lambda slot: slot.crypto.is_clear)
        self._readers = tuple([slot.seal for slot in slots])
        # A batch that spans a switch to plaintext would be accepted whole by the plaintext seal.
        protected = tuple([slot.seal for slot in slots if not slot.crypto.is_clear])
        self._batch_readers = protected if len(slots) > 1 else self._readers

    @property
    def has_multiple(self) -> bool:
        """Whether more than one set of settings is accepted."""
        return len(self._readers) > 1

    def open(self, packet: bytes) -> bytes:
        """Authenticate and decrypt a packet, or raise `WireError`."""
        if len(self._readers) == 1 and not self.crypto.is_clear:
            return self.seal.open(packet)
        for reader in self._readers:
            try:
                plain = reader.open(packet)
            except WireError:
                continue
            if is_packet(plain):
                self._detect_peer_switch(reader)
                return plain
        raise WireError("packet does not match any of the accepted crypto settings")

    def open_batch(self, run: DatagramBatch) -> list[bytes] | None:
        """Decrypt all packets of a batch, or return None unless they share the same settings."""
        for reader in self._batch_readers:
            packets = reader.open_batch(run)
            if packets is not None and all(map(is_packet, packets)):
                self._detect_peer_switch(reader)
                return packets
        return None

    def _detect_peer_switch(self, reader: Seal) -> None:
        if self._prepared is not None and reader is self._prepared.seal:
            self.peer_has_switched = True
