"""A simulated node with transport knet between its ring and the network.

Interface:   `KnetOptions`, a part of the plan; the configuration files of all nodes, with the keys
             and ciphers that they ask for.
Corosync:    the daemon with transport `knet`; member/knet_network.py.
Invariants:  keys and ciphers change as in a daemon: by a reload, step by step as the services say.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from random import Random
from typing import Any

from unisono._base.config.reload_interface import CryptoStep, CryptoStepDue, SettingsChanged
from unisono._base.config.settings import KNET, KnetSettings, TransportSettings
from unisono._engine.net.knet.context import KnetContext
from unisono._engine.net.knet.events import CryptoDiffers, FinishCrypto, PrepareCrypto, SwitchCrypto
from unisono._engine.net.knet.machine import KnetTransport
from unisono._engine.net.knet.packet_seal import PacketCrypto
from unisono._engine.net.links.link_config import Compression, LinkConfig
from unisono.testing._simulator import trace
from unisono.testing._simulator.files import READING_NS
from unisono.testing._simulator.link_options import LinkOptions
from unisono.testing._simulator.linked_node import LinkedNode


@dataclass(frozen=True, slots=True)
class KnetOptions(LinkOptions):
    """What the configuration of every node says about transport knet."""

    cipher: str = "aes256"
    hash: str = "sha256"
    compression: str = "none"

    @property
    def is_clear(self) -> bool:
        """Whether anybody can write packets."""
        return self.hash == "none"


class KnetNode(LinkedNode):
    """One machine whose daemon speaks knet."""

    link_options: KnetOptions
    is_changing: bool
    """Whether a change of keys or ciphers is not over here."""
    _crypto: PacketCrypto
    """What the daemon has taken up."""

    def _more_handlers(self) -> dict[type, Callable[[Any], None]]:
        return {CryptoStepDue: self._crypto_step, CryptoDiffers: self._read_crypto}

    def write_crypto(self, crypto: PacketCrypto) -> None:
        """The operator writes other settings into the node's configuration file."""
        knet = KnetSettings(cipher=crypto.cipher, hash=crypto.hash, secret=crypto.key)
        self.file.transport = TransportSettings(KNET, "10.0.0.1", knet=knet)

    @property
    def is_up_to_date(self) -> bool:
        """Whether the daemon uses what stands in the file, and nothing else."""
        return not self.is_changing and self._crypto == self._written()

    def _written(self) -> PacketCrypto:
        assert self.file.transport is not None
        return _crypto_of(self.file.transport)

    def _make_machine(self, who: trace.Process, plan: LinkConfig, random: Random) -> KnetTransport:
        assert self.file.transport is not None
        self.world.transports[self.node] = self.file.transport
        self._crypto = self._written()
        self.is_changing = False
        context = KnetContext(self.node, self._crypto, random.randbytes)
        compression = Compression(self.link_options.compression, level=6)
        return KnetTransport(replace(plan, compression=compression), context, self._clock.now)

    def _settings_changed(self, effect: SettingsChanged) -> None:
        super()._settings_changed(effect)
        crypto = _crypto_of(effect.changes.settings.transport)
        if crypto != self._crypto:
            self._crypto = crypto
            self.is_changing = True
            self.ask(PrepareCrypto(crypto))

    def _read_crypto(self, _effect: CryptoDiffers) -> None:
        """The file may say already what the reload, which was lost on its way, will bring."""
        life = self.who

        def read() -> None:
            if self.who == life and not self._written().is_clear:
                self.ask(PrepareCrypto(self._written()))

        self.world.scheduler.after(READING_NS, read)

    def _crypto_step(self, effect: CryptoStepDue) -> None:
        if effect.step is CryptoStep.SWITCH:
            self.ask(SwitchCrypto())
        else:
            self.is_changing = False
            self.ask(FinishCrypto())


def _crypto_of(transport: TransportSettings) -> PacketCrypto:
    assert transport.knet is not None
    return PacketCrypto(*transport.knet.crypto)
