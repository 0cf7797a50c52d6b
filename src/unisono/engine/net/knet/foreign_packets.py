"""Classification of packets that cannot be decrypted with this node's knet settings."""

from unisono._base.ids import Buffer
from unisono.engine.net.knet.wire.packets import is_clear
from unisono.engine.net.links.rejected_packets import Reason, classify
from unisono.engine.net.ust.wire import header as ust


def classify_for_knet(packet: Buffer) -> Reason:
    """Guess from a packet's first bytes why it was rejected."""
    reason = classify(packet)
    if reason is Reason.CORRUPT_OR_FORGED and len(packet) >= ust.HEADER_BYTES:
        return Reason.SECURE_PEER
    if reason is Reason.UNENCRYPTED_PEER:
        return Reason.PLAIN_PEER
    return Reason.UNENCRYPTED_PEER if is_clear(packet) else Reason.CRYPTO_DIFFERS
