"""How a member learns which objects have failed on the others."""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from msgspec import DecodeError, Struct, msgpack

from unisono.replicated._log.driver import ReplicaDriver

NAMES_MAX: Final = 8


class FailureNotice(Struct, frozen=True):
    """The number of a member's failed objects, and the reasons for the first of them."""

    member: str
    count: int
    reasons: dict[bytes, str]


def post_failures(driver: ReplicaDriver, failures: dict[bytes, str]) -> None:
    """Tell the other members about this one's failed objects."""
    reasons = dict(islice(failures.items(), NAMES_MAX))
    notice = FailureNotice(driver.core.settings.name, len(failures), reasons)
    driver.notices.post(msgpack.encode(notice))


def read_peer_failures(driver: ReplicaDriver) -> Iterator[FailureNotice]:
    """Yield a notice for each other running member that has failed objects."""
    for sender, data in sorted(driver.notices.received.items()):
        try:
            notice = msgpack.decode(data, type=FailureNotice)
        except (DecodeError, UnicodeError, RecursionError):
            driver.core.counters["malformed_messages"] += 1
            del driver.notices.received[sender]
        else:
            if notice.count > 0 and sender != driver.me:
                yield notice
