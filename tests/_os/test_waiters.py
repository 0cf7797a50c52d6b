"""Tests of the wait queue of a connection."""

import asyncio

from unisono._os.waiters import resolve


def test_resolve_tolerates_cancellation_by_a_signal_handler() -> None:
    class CancelledAtTheLastMoment(asyncio.Future[bool]):
        def set_result(self, result: bool) -> None:
            self.cancel()
            super().set_result(result)

    async def main() -> None:
        future = CancelledAtTheLastMoment()
        resolve(future, True)
        assert future.cancelled()

    asyncio.run(main())
