"""Mutants of the secure transport: nonces, replay windows, sessions, fragments and ICMP hints."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._base.crypto.noise import Handshake
from unisono._base.crypto.replay import Window
from unisono._engine.net.links.links import Links
from unisono._engine.net.ust.frames import FrameSealer
from unisono._engine.net.ust.handshakes import Handshakes
from unisono._engine.net.ust.key_distribution import KeyDistribution
from unisono._engine.net.ust.machine import SecureTransport
from unisono._engine.net.ust.peer import Peer
from unisono._engine.net.ust.sender_keys import OwnKey, PeerKeys
from unisono._engine.net.ust.session import Session

SECURE: Final = (
    Mutant(
        "frames-salted-with-zero",
        "Nonces of frames are their counters alone, which a rolled back machine counts again.",
        FrameSealer,
        "seal",
        'salt = int.from_bytes(random_bytes[:_SALT_BYTES], "big")',
        "salt = 0",
    ),
    Mutant(
        "sessions-salted-with-zero",
        "Nonces of a session are its counters alone.",
        Session,
        "seal",
        'number = int.from_bytes(salt, "big")',
        "number = 0",
    ),
    Mutant(
        "frame-counter-stands-still",
        "Every frame has the same counter.",
        OwnKey,
        "seal_parts",
        "self._counter = counter + 1",
        "self._counter = counter",
    ),
    Mutant(
        "one-ephemeral-key",
        "Every HELLO of a daemon's life is made with the same ephemeral key.",
        Handshakes,
        "begin",
        "context.entropy(_EPHEMERAL_BYTES)",
        "context.boot * 2",
    ),
    Mutant(
        "private-half-is-sent",
        "A handshake message begins with the ephemeral key's private half.",
        Handshake,
        "write",
        "return public +",
        "return ephemeral +",
    ),
    Mutant(
        "pieces-in-clear",
        "A frame that is larger than a packet is cut into pieces before it is sealed.",
        FrameSealer,
        "seal",
        "return encode_fragments(number, sealed, max_payload, header)",
        "return encode_fragments(number, bytes(frame) + sealed[-16:], max_payload, header)",
    ),
    Mutant(
        "window-not-asked",
        "Whatever opens is a new frame.",
        PeerKeys,
        "accept",
        "if not self._generations[header.key].window.accept(header.counter):",
        "if self._generations[header.key].window.accept(header.counter) is None:",
    ),
    Mutant(
        "window-not-asked-alone",
        "A frame that comes alone is new whenever it opens.",
        PeerKeys,
        "open_plain",
        " or known.window.has_seen(counter)",
        "",
    ),
    Mutant(
        "recipients-are-kept",
        "Frames go on to those who could open them when the first one was sent.",
        SecureTransport,
        "_changed",
        "self._recipients.clear()",
        "pass",
    ),
    Mutant(
        "window-remembers-the-highest",
        "Of the frames in the window only the newest counts as seen.",
        Window,
        "accept",
        "if self._bits & bit:",
        "if bit == 1:",
    ),
    Mutant(
        "key-opens-the-past",
        "Who learns a key accepts what was sealed with it before.",
        PeerKeys,
        "learn",
        "_Generation(aead, secret, next_counter)",
        "_Generation(aead, secret, 0)",
    ),
    Mutant(
        "forged-is-taken",
        "A frame that does not open is handed on as it came.",
        PeerKeys,
        "unseal",
        "        return None",
        "        return bytes(sealed)",
    ),
    Mutant(
        "target-not-bound",
        "A frame for one node opens at every node that has the key.",
        OwnKey,
        "seal_parts",
        "    if to is not None:\n        flags |= _ADDRESSED\n",
        "    to = None\n",
    ),
    Mutant(
        "hint-is-believed",
        "A peer whose port is said to be closed is gone.",
        Links,
        "suspect",
        "self._begin_round(now)",
        "self.gone = True",
    ),
    Mutant(
        "unconfirmed-session-is-used",
        "Who answers a HELLO takes the new session up at once, though the HELLO may be a replay.",
        Peer,
        "on_hello",
        "self.packets.append((LinkScope.BACK, answer))",
        "self.packets.append((LinkScope.BACK, answer)); "
        "self._activate(next(reversed(self._handshakes._pending.values())).session, now)",
    ),
    Mutant(
        "key-told-once",
        "A sender key that got lost on its way is not told again.",
        KeyDistribution,
        "take_unacknowledged",
        "Nanos(now + KEY_RETRY_NS) if unacknowledged else None",
        "None",
    ),
    Mutant(
        "greeted-once",
        "A HELLO that got lost is not repeated.",
        Peer,
        "_send_hello",
        "self._hello_at = Nanos(now + self._retry_ns + jitter)",
        "self._hello_at = Nanos(now + (1 << 60) + jitter)",
    ),
)
