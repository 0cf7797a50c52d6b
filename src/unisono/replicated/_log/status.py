"""A member's view of its cluster, in a form for operators."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Literal, TypeAlias

from unisono._base.levels import clean_release

if TYPE_CHECKING:
    from unisono.replicated._log.driver import ReplicaDriver
    from unisono.replicated._log.protocol.configuration import Configuration
    from unisono.replicated._log.protocol.replica import ReplicaCore

Role: TypeAlias = Literal["voter", "spare", "removed"]
Presence: TypeAlias = Literal["present", "lagging", "absent", "unknown"]


@dataclass(frozen=True, slots=True)
class StoreMember:
    """A member of the cluster that holds the replicated objects and locks.

    Example:
        >>> await cluster.ready()
        >>> [(each.name, each.role, each.state) for each in await cluster.admin.members()]
        [('node1', 'voter', 'present')]
    """

    id: str
    """The member's random ID, in hexadecimal. A member that may have lost data takes a new one."""
    name: str
    """The name that operators use, which is an address, or `node` followed by the node ID."""
    role: Role
    """Only a "voter" counts towards a majority. A "spare" also holds the data, and replaces an
    absent voter automatically. A "removed" member is a spare that is never promoted that way."""
    state: Presence
    """Whether the member is "present", "lagging" (running, but unresponsive, catching up or waiting
    for its disk) or "absent". The state is "unknown" if the status was read from files."""
    is_durable: bool
    """Whether the member has a data directory."""
    release: str = ""
    """The member's release of Unisono, or an empty string if it is not running."""
    levels: tuple[int, int] | None = None
    """The lowest and the highest format level that it supports, or None if it is not running."""


@dataclass(frozen=True, slots=True)
class StoreStatus:
    """The state of the cluster, as one member sees it.

    Example:
        >>> await cluster.ready()
        >>> status = await cluster.admin.store_status()
        >>> status.is_available, status.voters
        (True, ('node1',))
    """

    cluster: str
    """The cluster's random ID, in hexadecimal. It is empty until the cluster has been created."""
    member: str
    """The ID of the member that this status comes from."""
    view: int
    """The number of the last view that the member took part in."""
    commit_index: int
    """The highest log index that the member knows to be committed."""
    last_index: int
    """The index of the member's last log entry. Of two members, the one with the higher `view` has
    the more recent data; if the views are equal, this index decides."""
    size: int
    """The intended number of voters. Spares are promoted until this many voters are present."""
    is_available: bool
    """Whether the member is in sync with a majority. If not, the other fields may be stale."""
    reason: str
    """Why the member cannot commit writes, or an empty string if it can."""
    members: tuple[StoreMember, ...]
    """The voters, followed by the other members that are running."""
    removed: tuple[str, ...]
    """The names that an operator has removed, which are not promoted automatically."""
    clients: dict[str, int] = field(default_factory=dict, hash=False)
    """How many remote clients are "connected", and how often one has been refused, throttled or
    disconnected, by reason. It is empty unless the member serves clients."""
    level: int = 0
    """The format level in use, or 0 until the cluster has been created. Any release that supports
    it can join. See `Admin.raise_level`."""
    mismatches: tuple[str, ...] = ()
    """Why each running process with an incompatible version is left out."""
    failover: str = ""
    """What lets one of two voters continue without the other's node.

    It is "device" for a quorum device, "fencing", or empty if nothing does or there are not two.
    """
    warning: str = ""
    """Why two voters would not survive a failure at the moment, or an empty string."""

    @property
    def voters(self) -> tuple[str, ...]:
        """The names of the voters."""
        return tuple(each.name for each in self.members if each.role == "voter")


def describe_cluster(driver: ReplicaDriver, expected_index: int = 0) -> StoreStatus:
    """Return a replica's status, in which members that have not stored `expected_index` lag."""
    core = driver.core
    state = core.state
    configuration = state.executor.configuration
    authority = configuration.authority if configuration else None
    return StoreStatus(
        cluster=configuration.cluster.hex() if configuration else "",
        member=state.member.hex(),
        view=state.normal_view,
        commit_index=state.commit,
        last_index=state.log.head.index,
        size=configuration.size if configuration and configuration.cluster else core.settings.size,
        is_available=driver.is_synced,
        reason=driver.explain_unavailability(),
        members=_list_members(core, configuration, expected_index),
        removed=configuration.removed if configuration else (),
        level=configuration.level if configuration else 0,
        mismatches=tuple(core.mismatches.values()),
        failover=authority.name.lower() if authority else "",
        warning=core.pair.find_weakness(configuration) if configuration else "",
    )


def _list_members(
    core: ReplicaCore, configuration: Configuration | None, expected_index: int
) -> tuple[StoreMember, ...]:
    running = {each.member: (each.name, each.is_durable) for each in core.peers.values()}
    running[core.state.member] = core.settings.name, core.settings.is_durable
    versions = {each.member: (each.release, each.levels) for each in core.peers.values()}
    versions[core.state.member] = core.settings.release, core.settings.levels
    present = _find_present(core) - find_slow_disks(core, expected_index)
    voters = {} if configuration is None else dict(configuration.voters)
    removed = () if configuration is None else configuration.removed
    is_durable = configuration is not None and configuration.is_durable

    def describe(member: bytes) -> StoreMember:
        name, has_store = running.get(member) or (voters[member], is_durable)
        role: Role = "voter" if member in voters else "removed" if name in removed else "spare"
        state: Presence = (
            "present" if member in present else "lagging" if member in running else "absent"
        )
        release, levels = versions.get(member, ("", None))
        bounds = levels and (levels.low, levels.high)
        return StoreMember(
            member.hex(), name, role, state, has_store, clean_release(release), bounds
        )

    members = map(describe, voters.keys() | running.keys())
    return tuple(sorted(members, key=lambda each: (each.role != "voter", each.name, each.id)))


def find_slow_disks(core: ReplicaCore, index: int) -> set[bytes]:
    """Return the IDs of the members that have not stored `index`. A view tolerates a minority."""
    if (view := core.view) is None:
        return set()
    durable = {each.member for each in core.peers.values() if each.is_durable}
    return {
        each.member
        for each in view.record.participants
        if each.member in durable and not view.has_stored(each.process, index)
    }


def _find_present(core: ReplicaCore) -> set[bytes]:
    """Return the IDs of the members that take part in the view, or are ready to."""
    if core.view is not None:
        return {each.member for each in core.view.record.participants}
    ready = {each.member for each in core.responsive_peers if not each.is_damaged}
    # Unless the whole cluster is blocked, it is this member that the others may be doing without.
    return ready if core.blocked is not None else ready - {core.state.member}
