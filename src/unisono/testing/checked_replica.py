"""A replica that checks its invariants, and those of its state machine, after every step."""

from collections.abc import Callable
from typing import Any, Final

from unisono.replication.protocol.executor import StateMachine
from unisono.replication.protocol.log import ORIGIN
from unisono.replication.protocol.replica import ReplicaCore
from unisono.replication.protocol.settings import ReplicaSettings

STEPS: Final = (
    "discard_state",
    "execute",
    "on_members",
    "on_pair_changed",
    "on_stored",
    "receive",
    "suspend",
    "take_direct",
    "take_messages",
    "tick",
)
"""The methods through which an owner changes the state that the invariants describe."""


class BrokenInvariant(AssertionError):
    """An invariant of a replica or its state machine does not hold."""


class CheckedReplica(ReplicaCore):
    """The core that simulations use in place of `ReplicaCore`, which pays nothing for it."""

    def __init__(
        self,
        settings: ReplicaSettings,
        machine: StateMachine,
        random_bytes: Callable[[int], bytes],
        wall_time_ns: Callable[[], int],
        *,
        on_broken: Callable[[BrokenInvariant], object] | None = None,
    ) -> None:
        """Create the replica. Without `on_broken`, a step raises BrokenInvariant."""
        super().__init__(settings, machine, random_bytes, wall_time_ns)
        self._on_broken = on_broken
        self._check_machine = getattr(machine, "check_invariants", None)
        self._checked_position = ORIGIN
        self._is_checking = True
        """False during a step, which may call others, and after the first failure."""

    def _check(self) -> None:
        try:
            self.check_invariants()
            position = self.state.executor.position
            if self._check_machine and position is not self._checked_position:
                self._checked_position = position
                self._check_machine()
        except AssertionError as error:
            self._is_checking = False
            broken = BrokenInvariant(f"replica {self.settings.name}: {error}")
            if self._on_broken is None:
                raise broken from error
            broken.__cause__ = error
            self._on_broken(broken)


def _check_after(name: str) -> Callable[..., Any]:
    def step(self: CheckedReplica, *arguments: Any, **options: Any) -> Any:
        is_checking, self._is_checking = self._is_checking, False
        result = getattr(ReplicaCore, name)(self, *arguments, **options)
        if is_checking:  # a step that raises ends the replica, and may leave it in any state
            self._is_checking = True
            self._check()
        return result

    return step


for _name in STEPS:
    setattr(CheckedReplica, _name, _check_after(_name))
