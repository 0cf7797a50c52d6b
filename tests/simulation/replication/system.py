"""The interface between a plan and the system on which it runs."""

from collections.abc import Collection, Mapping, Sequence
from typing import Protocol

from tests.simulation.replication.history import Request
from tests.simulation.replication.plan import Action


class Observer(Protocol):
    """The recipient of everything that a system's users and operators can see."""

    def on_ledger(self, host: int, ledger: Sequence[int]) -> None:
        """Handle a change of a member's ledger."""

    def on_response(self, request: Request, ledger: Sequence[int], token: int, view: int) -> None:
        """Handle a successful request. `token` matters only for a lock."""

    def on_unknown(self, request: Request) -> None:
        """Handle a request whose outcome a running member reports as unknown."""

    def on_view(self, number: int, voters: Collection[int]) -> None:
        """Handle the announcement of a view."""

    def on_refused(self, host: int, reason: str) -> None:
        """Handle the exit of a member that refuses to use its store."""


class System(Protocol):
    """A cluster under test. No method waits, and each host runs at most one member."""

    def start(self, host: int, size: int) -> None:
        """Start a member that is configured for `size` voters, and its daemon if necessary."""

    def shut_down(self, host: int, action: Action) -> None:
        """End a running member with `STOP`, `KILL` or `POWER_OFF`."""

    def submit(self, request: Request) -> None:
        """Submit a request to a running member."""

    def read(self, host: int) -> Sequence[int]:
        """Return the ledger of a running member."""

    def sees_strangers(self, host: int) -> bool:
        """Return True if a running member reports members of another cluster."""

    def partition(self, sides: Mapping[int, int]) -> None:
        """Connect exactly those hosts that are on the same side."""

    def disturb(self, host: int, action: Action, value: float) -> None:
        """Apply a fault that destroys no stored data, or `REPAIR` it."""

    def alter_disk(self, host: int, action: Action) -> None:
        """Copy a member's store, or damage or replace that of a stopped member."""

    def reconfigure(self, host: int, add: Collection[int], remove: Collection[int]) -> None:
        """Ask a running member to change the voters."""

    def back_up(self, host: int) -> bool:
        """Back up a member's store. Return False if it holds nothing usable."""

    def seed_cluster(self, host: int, action: Action) -> Sequence[int] | None:
        """Apply `RESTORE` or `FORCE_NEW_CLUSTER` to a stopped member.

        Return the ledger that the new cluster starts from, or None if the store is unusable.
        """
