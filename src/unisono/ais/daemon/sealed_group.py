"""The AIS daemons' process group, sealed with the key in `ais.key_file`."""

from collections.abc import Callable
from struct import Struct
from typing import Final

from unisono._base.errors import WireError
from unisono._base.levels import Levels
from unisono.ais.wire.versions import GROUP_PROTOCOL, LEVELS, PeerVersion
from unisono.replication.host import Host
from unisono.replication.sealed.group import QuorumGroup, describe_exclusion
from unisono.replication.sealed.members import Process

PURPOSE: Final = b"unisono-aisd group protocol %d" % GROUP_PROTOCOL
BOOT_TIME: Final = Struct("<q")
"""The claim in a daemon's proofs."""


class AisGroup(QuorumGroup):
    """A sealed group whose members also state their versions and boot times."""

    def __init__(
        self,
        host: Host,
        name: str,
        booted: int,
        record_boot_time: Callable[[int, int], None],
        warn: Callable[[str], None],
        levels: Levels = LEVELS,
    ) -> None:
        """Prepare the group, without joining it.

        Args:
            host: The connection to the ring daemon, and the keys.
            name: The name of the process group.
            booted: This host's boot time, in nanoseconds since the epoch.
            record_boot_time: Called with the ID and boot time of each authenticated node.
            warn: Called with warnings for the log.
            levels: The format levels that this daemon supports.
        """
        self._version = PeerVersion(GROUP_PROTOCOL, levels)
        super().__init__(
            host, name, PURPOSE, hello=self._version.encode(), claim=BOOT_TIME.pack(booted)
        )
        self.releases: dict[int, str] = {}
        """The release of the daemon on each node of the group."""
        self._record_boot_time = record_boot_time
        self._warn = warn
        self._mismatches: dict[Process, str] = {}

    @property
    def mismatches(self) -> list[str]:
        """A description of each daemon in the group whose versions are incompatible with ours."""
        return sorted({*self._mismatches.values()})

    def _on_claim(self, sender: Process, claim: bytes) -> None:
        if len(claim) != BOOT_TIME.size:
            raise WireError(f"invalid boot time of {len(claim)} bytes: expected {BOOT_TIME.size}")
        self._record_boot_time(sender[0], *BOOT_TIME.unpack(claim))

    def _on_progress(self) -> None:
        reported, self.releases, self._mismatches = self.mismatches, {}, {}
        for (node, pid), hello in sorted(self._members.hellos.items()):
            if peer := PeerVersion.decode(hello):
                self.releases[node] = peer.release
                if mismatch := self._version.find_mismatch(peer, node):
                    self._mismatches[node, pid] = mismatch
        for mismatch in self.mismatches:
            if mismatch not in reported:
                self._warn(mismatch)

    def _on_excluded(self, processes: frozenset[Process]) -> None:
        if unexplained := processes - self._mismatches.keys():
            self._warn(
                f"{describe_exclusion(unexplained)}; if it is a daemon, check that its "
                "ais.key_file and `node` sections match the others'"
            )
