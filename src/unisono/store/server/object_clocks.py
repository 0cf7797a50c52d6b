"""The ticks for each object, which a cluster needs below format level 6.

Once the level has been raised, these continue until a member has converted the object.
"""

from collections import OrderedDict
from collections.abc import Callable
from itertools import islice
from math import floor
from typing import Final

from unisono.replication.pacing import call_in_slices
from unisono.store.server.ticker import Ticker
from unisono.store.state.catalog import Catalog
from unisono.store.state.operations import Conversion
from unisono.store.state.timers import Clock

CONVERSIONS_PER_ENTRY_MAX: Final = 64


class ObjectClocks:
    """Keeps a `Ticker` for each object whose timers do not follow the store's clock."""

    def __init__(
        self,
        catalog: Catalog,
        create: Callable[[bytes, Clock, Callable[[bytes], object]], Ticker],
        on_convertible: Callable[[], object],
    ) -> None:
        self._catalog, self._create, self._on_convertible = catalog, create, on_convertible
        self.tickers: dict[bytes, Ticker] = {}
        self.convertible: OrderedDict[bytes, Ticker] = OrderedDict()
        """Those whose time this member knows. Converting others would prolong their timers."""

    def on_changed(self, name: bytes) -> None:
        """Start, follow or stop the ticker of an object. One that needs it is never packed."""
        target, ticker = self._catalog.objects.running.get(name), self.tickers.get(name)
        timers = None if target is None or target.schedule else target.state.timers
        if ticker is not None and ticker.clock is not timers:
            self._stop(name)
            ticker = None
        if ticker is None and timers is not None and timers.count:
            ticker = self.tickers[name] = self._create(name, timers, self._stop)
        if ticker is None:
            return
        ticker.poll()
        if self._catalog.objects.clock.is_active and ticker.clock.count and ticker.knows_time:
            self.convertible[name] = ticker
            self._on_convertible()
        else:
            self.convertible.pop(name, None)

    def _stop(self, name: bytes) -> None:
        self.convertible.pop(name, None)
        if (ticker := self.tickers.pop(name, None)) is not None:
            ticker.stop()

    def on_restored(self) -> None:
        """Replace the tickers, since the time at which the last ticks were executed is unknown."""
        self.convertible.clear()
        call_in_slices(self.on_changed, [*self.tickers, *self._catalog.objects.running])

    def on_synced(self) -> None:
        """Handle the start of a view."""
        if self._catalog.objects.clock.is_active:  # the conversion tells the others the time
            call_in_slices(self.on_changed, self.tickers)
        else:
            call_in_slices(self._on_view, self._catalog.objects.running)

    def _on_view(self, name: bytes) -> None:
        if not self._catalog.objects.clock.is_active and (ticker := self.tickers.get(name)):
            ticker.on_view()
        self.on_changed(name)

    def list_conversions(self, store: Ticker) -> tuple[Conversion, ...]:
        """Return one step's worth. The object's clock is read first, so its offset errs low."""
        return tuple(
            Conversion(name, each.clock.tick_id, floor(each.estimate_ms() - store.estimate_ms()))
            for name, each in islice(self.convertible.items(), CONVERSIONS_PER_ENTRY_MAX)
        )
