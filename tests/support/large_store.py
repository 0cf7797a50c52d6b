"""Three members with more data than a client transfers before it looks for the primary."""

from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from typing import NamedTuple

from tests.rigs.processes.members import MemberCluster, members
from unisono import blocking

VALUE_BYTES, KEYS = 1_000, 52_000
DATA_BYTES = VALUE_BYTES * KEYS
_BATCH = 500


class LargeStore(NamedTuple):
    cluster: MemberCluster
    items: dict[str, bytes]
    """The contents of the `Dict` named `items`."""

    def find_url(self) -> tuple[str, int]:
        """Return a URL of all members that starts with a backup's TLS port, and that backup.

        A client would shuffle a list that has only TCP addresses.
        """
        cluster = self.cluster
        with blocking.connect(cluster.sockets[0], timeout=60) as client:
            primary = cluster.peers.index(client.admin.store_status().primary or "")
        first, other = (each for each in cluster.numbers if each != primary)
        addresses = cluster.tls[first], cluster.tls[primary], cluster.sockets[other]
        return "unisono://" + ",".join(addresses), first


@contextmanager
def large_store() -> Iterator[LargeStore]:
    random = Random(0)
    pairs = [(str(key), random.randbytes(VALUE_BYTES)) for key in range(KEYS)]
    with members(3) as cluster:
        with blocking.connect(cluster.sockets[0], timeout=60) as client:
            items = client.open("items", blocking.Dict[str, bytes])
            for start in range(0, KEYS, _BATCH):
                items.transaction(put=dict(pairs[start : start + _BATCH]))
        yield LargeStore(cluster, dict(pairs))
