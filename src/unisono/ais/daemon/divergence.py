"""Detection of replicas that differ although they have applied the same operations."""

import asyncio
from collections.abc import Callable

from unisono._base.errors import ClusterError, CsError
from unisono._base.log_events import Level
from unisono.ais.daemon.reasons import DIVERGED_REPEATEDLY
from unisono.ais.limits import AIS_COMPARE_SECONDS, AIS_DIVERGENCES_MAX
from unisono.ais.services.comparison import Comparison
from unisono.ais.services.state import State
from unisono.ais.wire.messages import Digest, Operation, OperationType, StatePart
from unisono.ais.wire.records import encode


class DivergenceDetector:
    """Exchanges digests of the state with the other daemons, one part at a time."""

    def __init__(
        self,
        node: int,
        state: State,
        write: Callable[[OperationType, bytes], None],
        log: Callable[[Level, str], None],
    ) -> None:
        self._node = node
        self._comparison = Comparison(state)
        self._write = write
        self._log = log
        self.count = 0
        """The number of times that this replica has diverged."""

    async def run(self, is_leader: Callable[[], bool]) -> None:
        """Start a comparison periodically while this daemon is the leader, until cancelled."""
        while True:
            await asyncio.sleep(AIS_COMPARE_SECONDS)
            if is_leader():
                self._write(OperationType.COMPARE, encode(self._comparison.next))

    def check(
        self, operation: Operation, payload: StatePart | Digest, nodes: tuple[int, ...]
    ) -> bool:
        """Handle a COMPARE or DIGEST operation, and return True if this replica has diverged.

        Raises:
            ClusterError: If it has diverged too often.
        """
        if isinstance(payload, StatePart):
            digest = self._comparison.measure(operation, payload)
            self._write(OperationType.DIGEST, encode(digest))
            return False
        diverged = [*self._comparison.record_digest(operation.connection.node, payload, nodes)]
        for node in diverged:
            self._log(Level.ERROR, f"Replica on node {node} has diverged (digest mismatch)")
        if self._node not in diverged:
            return False
        self.count += 1
        if self.count > AIS_DIVERGENCES_MAX:
            raise ClusterError(CsError.FAILED_OPERATION, DIVERGED_REPEATEDLY)
        return True
