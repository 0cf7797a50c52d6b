"""Cluster-wide barriers for asyncio."""

from unisono.replicated._client.lock_checks import check_count, check_name, raise_if_rejected
from unisono.replicated._client.locks import GetClient
from unisono.replicated._state.lock_messages import BARRIERS


class Barrier:
    """A cluster-wide, reusable barrier, created by `Node.barrier`.

    Example:
        >>> barrier = node.barrier("loaded", 2)
        >>> await asyncio.gather(barrier.wait(), barrier.wait())
        [None, None]
    """

    def __init__(self, get_client: GetClient, name: str, parties: int) -> None:
        self._get_client = get_client
        self._name = BARRIERS + check_name(name)
        self._parties = check_count("parties", parties)

    async def wait(self) -> None:
        """Wait until `parties` tasks in the cluster are waiting, then release them all.

        A task that is cancelled no longer counts as waiting.

        Raises:
            ConnectionLost: If the connection to the daemon is lost and not restored.
            UsageError: If the tasks that are already waiting expect another number of parties, or
                the node is closed.
        """
        coordinator = await (await self._get_client()).open()
        while True:  # a party is dropped while it is partitioned
            request = coordinator.arrive(self._name, self._parties)
            try:
                while not (request.token or request.end_reason):
                    await request.wait()
            finally:
                request.release()
            if request.token:
                return
            raise_if_rejected(request, "parties", self._parties)
