"""Mutants of the secure transport: nonces, replay windows, sessions, fragments and ICMP hints."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._base.crypto import ReplayWindow
from unisono.engine.net.health.endpoint import Endpoint
from unisono.engine.net.ust.frames import FrameSealer
from unisono.engine.net.ust.machine import SecureTransport
from unisono.engine.net.ust.noise import Handshake
from unisono.engine.net.ust.peer import Handshakes, KeyDistribution, Peer
from unisono.engine.net.ust.sender_keys import OwnKey, PeerKeys
from unisono.engine.net.ust.session import Session

SECURE: Final = (
    Mutant(
        "frames-salted-with-zero",
        "Frame nonces have no salt, so they repeat after a VM rollback.",
        FrameSealer,
        "seal",
        'salt = int.from_bytes(random_bytes[:_SALT_BYTES], "big")',
        "salt = 0",
    ),
    Mutant(
        "sessions-salted-with-zero",
        "Session nonces have no salt.",
        Session,
        "seal",
        'number = int.from_bytes(salt, "big")',
        "number = 0",
    ),
    Mutant(
        "frame-counter-stands-still",
        "The frame counter is never incremented.",
        OwnKey,
        "seal_parts",
        "self._counter = counter + 1",
        "self._counter = counter",
    ),
    Mutant(
        "one-ephemeral-key",
        "Every HELLO reuses the same ephemeral key.",
        Handshakes,
        "begin",
        "context.entropy(_EPHEMERAL_BYTES)",
        "context.boot * 2",
    ),
    Mutant(
        "private-half-is-sent",
        "Handshake messages contain the private ephemeral key.",
        Handshake,
        "write",
        "return public +",
        "return ephemeral +",
    ),
    Mutant(
        "pieces-in-clear",
        "Fragmented frames are sent unencrypted.",
        FrameSealer,
        "seal",
        "return encode_fragments(number, sealed, max_payload, header)",
        "return encode_fragments(number, bytes(frame) + sealed[-16:], max_payload, header)",
    ),
    Mutant(
        "window-not-asked",
        "The replay window's verdict is ignored.",
        PeerKeys,
        "accept",
        "if not self._generations[header.key].window.accept(header.counter):",
        "if self._generations[header.key].window.accept(header.counter) is None:",
    ),
    Mutant(
        "window-not-asked-alone",
        "The fast path skips the replay check.",
        PeerKeys,
        "open_plain",
        " or known.window.has_seen(counter)",
        "",
    ),
    Mutant(
        "recipients-are-kept",
        "The cached recipients are never invalidated.",
        Endpoint,
        "_invalidate_caches",
        "self._recipients.clear()",
        "pass",
    ),
    Mutant(
        "window-remembers-the-highest",
        "The replay window remembers only the newest frame.",
        ReplayWindow,
        "accept",
        "if self._bits & bit:",
        "if bit == 1:",
    ),
    Mutant(
        "key-opens-the-past",
        "A newly received key accepts frames from before it was sent.",
        PeerKeys,
        "learn",
        "_Generation(aead, secret, next_counter)",
        "_Generation(aead, secret, 0)",
    ),
    Mutant(
        "forged-is-taken",
        "A frame that fails authentication is passed on anyway.",
        PeerKeys,
        "unseal",
        "        return None",
        "        return bytes(sealed)",
    ),
    Mutant(
        "target-not-bound",
        "A unicast frame is accepted by every node that has the key.",
        OwnKey,
        "seal_parts",
        "    if to is not None:\n        flags |= _ADDRESSED\n",
        "    to = None\n",
    ),
    Mutant(
        "hint-is-believed",
        "A closed-port hint marks the peer as gone.",
        SecureTransport,
        "_on_request",
        "pass",
        "self._effects.append(PeerGone(request.node))",
    ),
    Mutant(
        "unconfirmed-session-is-used",
        "The responder uses a session before the initiator confirms it.",
        Peer,
        "on_hello",
        "self.packets.append((LinkScope.BACK, answer))",
        "self.packets.append((LinkScope.BACK, answer)); "
        "self._activate(next(reversed(self._handshakes._pending.values())).session, now)",
    ),
    Mutant(
        "key-told-once",
        "A lost sender key is not resent.",
        KeyDistribution,
        "take_unacknowledged",
        "Nanos(now + retry_ns) if unacknowledged else None",
        "None",
    ),
    Mutant(
        "greeted-once",
        "A lost HELLO is not retried.",
        Peer,
        "_send_hello",
        "self._hello_at = Nanos(now + retry_ns + jitter)",
        "self._hello_at = Nanos(now + (1 << 60) + jitter)",
    ),
)
