"""The time that a daemon writes into its operations: the same on all nodes, whatever clocks say.

Interface:   `AgreedClock`: `adopt` after a state transfer, `follow` after an operation, `read`.
Invariants:  only the node that begins a new state looks at its wall clock, once; afterwards elapsed
             time counts, so that setting a clock expires nothing.
"""


class AgreedClock:
    """An estimate of the replicated state's `now`. Times of programs are converted with it."""

    __slots__ = ("_ahead",)

    def __init__(self, wall: int, monotonic: int) -> None:
        self._ahead = wall - monotonic

    def read(self, monotonic: int) -> int:
        """Agreed time now."""
        return monotonic + self._ahead

    def follow(self, agreed: int, monotonic: int) -> None:
        """The state's time is `agreed`: it is never later than ours."""
        self._ahead = max(self._ahead, agreed - monotonic)

    def adopt(self, agreed: int, monotonic: int) -> None:
        """The state comes from other nodes, and its time with it."""
        self._ahead = agreed - monotonic

    def convert(self, time: int, wall: int, monotonic: int) -> int:
        """A time of this node's wall clock as agreed time."""
        return time - wall + self.read(monotonic)
