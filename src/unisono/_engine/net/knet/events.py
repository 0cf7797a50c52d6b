"""Events: what the knet machine takes and does besides what every transport does.

A live change of keys or ciphers has three steps, each at the same place of the total order on all
nodes (corosync.conf is read again; CFG message 4, phase 1; phase 2). Until the third, packets under
the former and under the new settings are read.

Interface:   requests for `KnetTransport.submit`, effects from `KnetTransport.drain`; those of all
             transports are in links.events.
Corosync:    exec/cfg.c, message_handler_req_exec_cfg_crypto_reconfig; exec/totemknet.c,
             totemknet_crypto_set, totemknet_crypto_reconfigure_phase.
"""

from typing import TypeAlias

from unisono._base.event import event
from unisono._base.ids import NodeId
from unisono._engine.net.knet.packet_seal import PacketCrypto
from unisono._engine.net.links.events import CommonEffect, CommonRequest

# -- requests -----------------------------------------------------------------------------------


@event
class PrepareCrypto:
    """The configuration was read again: from now on packets under these settings are read, too.

    Repeating it changes nothing; the settings in use take back what was prepared.
    """

    crypto: PacketCrypto


@event
class SwitchCrypto:
    """Phase 1 came back over the ring: send under the settings that were prepared."""


@event
class FinishCrypto:
    """Phase 2 came back over the ring: forget the former settings."""


Request: TypeAlias = CommonRequest | PrepareCrypto | SwitchCrypto | FinishCrypto

# -- effects ------------------------------------------------------------------------------------


@event
class CryptoDiffers:
    """A node sends under settings that are not known here: the configuration may be a newer one."""

    node: NodeId


Effect: TypeAlias = CommonEffect | CryptoDiffers
