"""The state of an iteration that reads a checkpoint's sections in pages."""

from collections import deque
from collections.abc import Iterable
from itertools import islice
from typing import Final, Generic, TypeVar

from unisono.ais.client.core import Core
from unisono.ais.limits import AIS_PARTS_MAX

PAGE_SECONDS_MAX: Final = 0.01
"""How long a page is used, so that a slow loop still sees the expiries and deletions of others."""
T = TypeVar("T")


class ReadAhead(Generic[T]):
    """The names that an iteration has yet to visit, and the values of the first few.

    A page is discarded when it is old, or when the session has heard from its daemon again, since
    the loop's own body may have changed a later section. The next page is twice as long as the part
    that was used, so a loop that keeps discarding them reads little in vain.
    """

    def __init__(self, names: Iterable[bytes]) -> None:
        self._names = deque(names)
        self._page: deque[T | None] = deque()
        self._core: Core
        self._version = 0
        self._used = AIS_PARTS_MAX
        """The number of values that were taken from the last page."""
        self._expires = 0.0

    def __bool__(self) -> bool:
        return bool(self._names)

    def list_wanted(self, now: float) -> tuple[bytes, ...]:
        """Return the names whose values must be passed to `fill` before the next `take`, if any."""
        if self._page and self._core.version == self._version and now < self._expires:
            return ()
        return tuple(islice(self._names, min(2 * max(self._used, 1), AIS_PARTS_MAX)))

    def fill(self, values: Iterable[T | None], core: Core, now: float) -> None:
        """Accept the values of the first few wanted names, with None for a missing section."""
        self._page, self._core, self._used = deque(values), core, 0
        self._version, self._expires = core.version, now + PAGE_SECONDS_MAX

    def take(self) -> tuple[bytes, T | None]:
        """Return the next name and its value."""
        self._used += 1
        return self._names.popleft(), self._page.popleft()
