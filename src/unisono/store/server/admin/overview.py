"""What the monitoring tools learn from a member. docs/reference/store-status.md has the fields."""

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from msgspec import DecodeError, msgpack

from unisono._base.errors import WireError
from unisono.replication.latency import Latency
from unisono.replication.status import StoreStatus

STALL_SECONDS: Final = 2.0
"""The age from which a pending commit or disk write counts as stalled."""


@dataclass(frozen=True, slots=True)
class HolderSummary:
    """A process that holds a lock."""

    client: str
    host: str
    pid: int
    token: int


@dataclass(frozen=True, slots=True)
class LockSummary:
    """A lock and its oldest holders."""

    name: str
    holders: tuple[HolderSummary, ...]
    holder_count: int
    waiters: int


@dataclass(frozen=True, slots=True)
class ClientSummary:
    """The connections that one client has from one host to this member."""

    name: str
    host: str
    connections: int
    expires_in_seconds: float | None
    has_previous_key: bool


@dataclass(frozen=True, slots=True)
class QueueSummary:
    """The jobs in each state, and how long the first ready one has been due."""

    ready: int
    delayed: int
    reserved: int
    dead: int
    oldest_seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Overview(StoreStatus):
    """The status with measurements. The lists are bounded and filtered, but the counts are not."""

    name: str
    namespace: str
    read_latency: Latency
    write_latency: Latency
    commit_latency: Latency
    disk_latency: Latency
    used_bytes: int
    quota_bytes: int
    object_count: int
    queue_count: int
    jobs: QueueSummary
    queues: dict[str, QueueSummary]
    lock_count: int
    lock_requests: int
    locks: tuple[LockSummary, ...]
    connected_clients: tuple[ClientSummary, ...]
    credentials_expire_in_seconds: dict[str, float] = field(default_factory=dict)
    keys: dict[str, str]
    events: dict[str, int]
    throttling: str = ""

    @property
    def is_ready(self) -> bool:
        """Whether the member has a majority, and its commits complete."""
        return self.is_available and self.commit_latency.pending_seconds < STALL_SECONDS


class MemoryQuota(NamedTuple):
    """The memory that a cluster's objects occupy on each member, and the limit for it.

    Example:
        >>> await cluster.ready()
        >>> quota = await cluster.admin.quota()
        >>> quota.bytes_max, quota.used_bytes < quota.bytes_max
        (1073741824, True)
    """

    used_bytes: int
    """An estimate that is the same on all members."""
    bytes_max: int
    """The quota. `StoreStatus.budget_bytes` is lower if the members have less room."""


def decode_overview(data: bytes) -> Overview:
    """Decode a member's answer. Raises WireError if it is malformed."""
    try:
        return msgpack.decode(data, type=Overview)
    except (DecodeError, UnicodeError, TypeError) as error:
        raise WireError(f"the member's status has an unknown format: {error}") from None
