"""Valid and invalid traces for the secure transport checkers."""

from collections.abc import Sequence

from tests.simulation.checkers.secure_transport import (
    Authenticity,
    CommonKey,
    NonceUniqueness,
    SingleAcceptance,
    ViewStability,
    WireSecrecy,
)
from tests.testing.simulator.traces import R1, R2, boot, crash, entering, p, view
from unisono._base.ids import NodeId
from unisono.engine.net.ust.wire import ANSWER_BYTES, HELLO_BYTES, Header, PacketType
from unisono.testing.simulator.checkers import Checker
from unisono.testing.simulator.trace import (
    Fact,
    FrameAccepted,
    FrameSubmitted,
    KeysHeld,
    MessageSent,
    PacketSent,
    Record,
    RolledBack,
    Sealed,
    Secret,
    Synced,
)

KEY = bytes(range(100, 132))
OTHER = bytes(range(200, 232))
TEXT = b"the first of all messages, as it was said"
NONCE = bytes(12)
SEAL = KEY + NONCE


def packet(node: int, body: bytes, kind: PacketType = PacketType.GROUP, key: int = 1) -> PacketSent:
    header = Header(kind, 0, key, NodeId(node), 7, 9).encode()
    return PacketSent(0, p(node), NodeId(2), 0, header + body)


def hello(node: int, ephemeral: bytes, rest: bytes = b"") -> PacketSent:
    body = (bytes(4) + ephemeral + rest).ljust(HELLO_BYTES - 24, b"\0")
    return packet(node, body, PacketType.HELLO)


def answer(node: int, ephemeral: bytes) -> PacketSent:
    return packet(node, (bytes(8) + ephemeral).ljust(ANSWER_BYTES - 24, b"\1"), PacketType.ANSWER)


def submitted(node: int, frame: bytes, target: int = 0) -> FrameSubmitted:
    return FrameSubmitted(0, p(node), NodeId(target), frame)


def accepted(
    node: int, frame: bytes, seal: bytes = b"", origin: int = 1, incarnation: int = 1
) -> FrameAccepted:
    return FrameAccepted(0, p(node, incarnation), NodeId(origin), frame, seal)


def held(node: int, *kids: bytes, incarnation: int = 1) -> KeysHeld:
    return KeysHeld(0, p(node, incarnation), frozenset(kids))


def synced(*nodes: int) -> list[Record]:
    return [Synced(0, p(node), True) for node in nodes]


TOGETHER: list[Record] = [
    boot(1),
    boot(2),
    *view(1, R1, (1, 2), ()),
    *view(2, R1, (1, 2), ()),
    *synced(1, 2),
]

VALID: list[tuple[str, Checker, Sequence[Record | Fact]]] = [
    (
        "random bytes",
        WireSecrecy(),
        [MessageSent(0, p(1), TEXT), Secret(p(1), "psk", KEY), packet(1, bytes(range(160, 240)))],
    ),
    (
        "short match and all-zero probe",
        WireSecrecy(),
        [
            MessageSent(0, p(1), bytes(40)),
            Secret(p(1), "psk", KEY),
            packet(1, bytes(40) + KEY[:8] + bytes(8)),
        ],
    ),
    (
        "distinct nonces and keys",
        NonceUniqueness(),
        [
            Sealed(0, p(1), KEY, NONCE),
            Sealed(0, p(1), KEY, NONCE[1:] + b"\1"),
            Sealed(0, p(2), OTHER, NONCE),
        ],
    ),
    (
        "same packet on two links, same counter in another session",
        NonceUniqueness(),
        [
            packet(1, TEXT, PacketType.PAIR),
            packet(1, TEXT, PacketType.PAIR),
            packet(1, TEXT[1:], PacketType.PAIR, key=2),
        ],
    ),
    (
        "HELLO with a different mac2",
        NonceUniqueness(),
        [hello(1, KEY), hello(1, KEY, bytes(56)), answer(2, OTHER)],
    ),
    (
        "accepted as often as sent",
        SingleAcceptance(),
        [
            submitted(1, TEXT),
            submitted(1, TEXT),
            accepted(2, TEXT, SEAL),
            accepted(2, TEXT, SEAL[1:]),
            accepted(3, TEXT, SEAL),
            accepted(3, TEXT),
        ],
    ),
    (
        "accepted again after restart or rollback",
        SingleAcceptance(),
        [
            submitted(1, TEXT),
            accepted(2, TEXT, SEAL),
            accepted(2, TEXT, SEAL, incarnation=2),
            RolledBack(0, p(2, 2), noticed=True),
            accepted(2, TEXT, SEAL, incarnation=2),
        ],
    ),
    (
        "encrypted after the receiver started",
        SingleAcceptance(),
        [boot(2), Sealed(5, p(1), KEY, NONCE), submitted(1, TEXT), accepted(2, TEXT, SEAL)],
    ),
    (
        "multicast and unicast",
        Authenticity(),
        [
            submitted(1, TEXT),
            accepted(2, TEXT),
            submitted(1, KEY, 3),
            accepted(3, KEY),
            submitted(1, OTHER, 3),
            submitted(1, OTHER, 2),
            accepted(2, OTHER),
        ],
    ),
    (
        "partial key rotation",
        CommonKey(),
        [
            *(fact for node in (1, 2) for fact in (boot(node), held(node, b"old"))),
            held(1, b"new", b"old"),
            held(1, b"new"),
            *view(1, R1, (1, 2), ()),
            *view(2, R1, (1, 2), ()),
        ],
    ),
    (
        "member with the wrong key has crashed",
        CommonKey(),
        [
            boot(1),
            held(1, b"old"),
            boot(2),
            held(2, b"other"),
            crash(2),
            *view(1, R1, (1, 2), ()),
        ],
    ),
    ("initial formation", ViewStability(), TOGETHER),
    (
        "node starts and crashes",
        ViewStability(),
        [
            *TOGETHER,
            boot(3),
            *view(1, R2, (1, 2, 3), (1, 2), (1, 2)),
            *view(2, R2, (1, 2, 3), (1, 2), (1, 2)),
            entering(3, R2, (1, 2, 3), ()),
            *synced(1, 2, 3),
            crash(3),
            *view(1, R1, (1, 2), (1, 2), (1, 2, 3)),
        ],
    ),
    (
        "not yet synced",
        ViewStability(),
        [*TOGETHER[:-1], *view(1, R2, (1, 2), (1, 2), (1, 2))],
    ),
]

INVALID: list[tuple[str, Checker, Sequence[Record | Fact]]] = [
    ("plaintext leak", WireSecrecy(), [MessageSent(0, p(1), TEXT), packet(1, b"xyz" + TEXT)]),
    (
        "partial key leak",
        WireSecrecy(),
        [Secret(p(1), "psk", KEY), packet(1, b"1234567" + KEY[16:])],
    ),
    ("no header", WireSecrecy(), [PacketSent(0, p(1), NodeId(2), 0, TEXT)]),
    (
        "nonce reuse",
        NonceUniqueness(),
        [Sealed(0, p(1), KEY, NONCE), Sealed(0, p(1), KEY, NONCE)],
    ),
    (
        "key used by two nodes",
        NonceUniqueness(),
        [Sealed(0, p(1), KEY, NONCE), Sealed(0, p(2), KEY, NONCE + b"\1")],
    ),
    (
        "session counter reuse",
        NonceUniqueness(),
        [packet(1, TEXT, PacketType.PAIR), packet(1, TEXT[1:], PacketType.PAIR)],
    ),
    ("ephemeral key reuse", NonceUniqueness(), [hello(1, KEY), answer(1, KEY)]),
    (
        "same ciphertext twice",
        SingleAcceptance(),
        [submitted(1, TEXT), submitted(1, TEXT), accepted(2, TEXT, SEAL), accepted(2, TEXT, SEAL)],
    ),
    (
        "accepted more often than sent",
        SingleAcceptance(),
        [submitted(1, TEXT), accepted(2, TEXT), accepted(2, TEXT)],
    ),
    (
        "encrypted before the receiver started",
        SingleAcceptance(),
        [Sealed(-1, p(1), KEY, NONCE), submitted(1, TEXT), boot(2), accepted(2, TEXT, SEAL)],
    ),
    ("never sent", Authenticity(), [submitted(2, TEXT), accepted(2, TEXT)]),
    ("sent to another node", Authenticity(), [submitted(1, TEXT, 3), accepted(2, TEXT)]),
    (
        "no common key",
        CommonKey(),
        [boot(1), held(1, b"old"), boot(2), held(2, b"other"), *view(1, R1, (1, 2), ())],
    ),
    (
        "view change after convergence",
        ViewStability(),
        [*TOGETHER, *view(1, R2, (1,), (1,), (1, 2))],
    ),
]
