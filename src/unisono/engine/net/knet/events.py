"""Requests and effects specific to knet; `links.events` has the common ones.

A live change of key or cipher has three steps, each totally ordered: reloading corosync.conf, then
phases 1 and 2 of CFG message 4. Until the last step, both the old and the new settings are
accepted. See message_handler_req_exec_cfg_crypto_reconfig in Corosync's exec/cfg.c, and
totemknet_crypto_set and totemknet_crypto_reconfigure_phase in exec/totemknet.c.
"""

from typing import TypeAlias

from unisono._base.event import event
from unisono._base.ids import NodeId
from unisono.engine.net.knet.packet_seal import PacketCrypto
from unisono.engine.net.links.events import CommonEffect, CommonRequest

# -- requests -----------------------------------------------------------------------------------


@event
class ExpectCrypto:
    """Request not to mistake packets under the settings of a proposed reload for plaintext."""

    crypto: PacketCrypto


@event
class PrepareCrypto:
    """Request to also accept packets under newly loaded crypto settings.

    It is idempotent. Passing the settings in use cancels a prepared change.
    """

    crypto: PacketCrypto


@event
class SwitchCrypto:
    """Request to start sending with the prepared crypto settings (phase 1)."""


@event
class FinishCrypto:
    """Request to stop accepting the previous crypto settings (phase 2)."""


Request: TypeAlias = CommonRequest | ExpectCrypto | PrepareCrypto | SwitchCrypto | FinishCrypto

# -- effects ------------------------------------------------------------------------------------


@event
class CryptoDiffers:
    """A peer is using unknown crypto settings, so the local configuration may be out of date."""

    node: NodeId


Effect: TypeAlias = CommonEffect | CryptoDiffers
