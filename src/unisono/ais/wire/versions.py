"""The versions of the formats that the AIS daemons exchange and store.

There are three, and tests/ais/wire/golden records what each of them means:

* The *client protocol* is spoken between an application and its local daemon (`CLIENT_LEVELS`).
* The *group protocol* covers authentication and replication between daemons. Daemons with different
  versions exclude each other, so it changes only if nothing else will do.
* The *format level* covers operations, their effects and snapshots, both in transit and on disk.
  Each daemon supports a range of levels. The level in use is part of the replicated state, and is
  the highest one that all daemons support. A new operation, field or rule must be enabled only from
  a new level onwards, because stored operations are executed again at start-up.
"""

from struct import Struct
from typing import Final, NamedTuple

from unisono._base.errors import StorageError
from unisono._base.levels import Levels, clean_release, common, describe_mismatch
from unisono._base.version import VERSION

CLIENT_LEVELS: Final = Levels(5, 6)
"""The levels of the client protocol."""
GROUP_PROTOCOL: Final = 3
NO_LEVEL: Final = 0
"""The format level of a state that is still empty. Every release supports it."""
LEVELS: Final = Levels(5, 6)
"""The format levels that this release supports."""
BOUNDED_EXPIRY_LEVEL: Final = 6
"""The level from which deadlines that are due together pass over several operations."""
PUT_LEVEL: Final = 6
"""The format level, and that of the client protocol, from which `LEVEL_6_MESSAGES` exist."""
_VERSIONS: Final = Struct("<III")


class UnsupportedLevel(StorageError):
    """The state has a format level that this daemon cannot execute."""

    def __init__(self, level: int, supported: Levels, writer: str = "") -> None:
        """`writer` is the release that last wrote the state directory, if that is known."""
        self.level, self.supported = level, supported
        remedy = "a newer" if level > supported.high else "an older"
        origin = f"Release {clean_release(writer)} wrote the state directory. " if writer else ""
        super().__init__(
            f"version mismatch: the state has format level {level}, but this daemon supports "
            f"level {supported} (release {VERSION}). {origin}No data was discarded. "
            f"Run {remedy} release on this node"
        )


def check_level(level: int, supported: Levels) -> None:
    """Raise `UnsupportedLevel` unless a daemon with the `supported` levels can execute `level`."""
    if level != NO_LEVEL and not supported.supports(level):
        raise UnsupportedLevel(level, supported)


class PeerVersion(NamedTuple):
    """The versions that a daemon states before it has authenticated. They are used for messages."""

    group_protocol: int
    levels: Levels
    release: str = VERSION

    def encode(self) -> bytes:
        """Return the hello. Later releases may append a zero byte and more."""
        return _VERSIONS.pack(self.group_protocol, *self.levels) + self.release.encode()

    @classmethod
    def decode(cls, hello: bytes) -> "PeerVersion | None":
        """Return the versions in a hello, or None if it is too short."""
        if len(hello) < _VERSIONS.size:
            return None
        protocol, *levels = _VERSIONS.unpack_from(hello)
        release = hello[_VERSIONS.size :].partition(b"\0")[0].decode("latin-1")
        return cls(protocol, Levels(*levels), clean_release(release))

    def find_mismatch(self, peer: "PeerVersion", node: int) -> str:
        """Return why this daemon cannot work with the one on `node`, or an empty string."""
        what, theirs, ours = "AIS format", peer.levels, self.levels
        if peer.group_protocol != self.group_protocol:
            what = "AIS group protocol"
            theirs = Levels(peer.group_protocol, peer.group_protocol)
            ours = Levels(self.group_protocol, self.group_protocol)
        if common([theirs, ours]) is not None:
            return ""
        return describe_mismatch(
            what, f"the daemon on node {node}", theirs=theirs, ours=ours,
            their_release=peer.release, our_release=self.release,
        )  # fmt: skip
