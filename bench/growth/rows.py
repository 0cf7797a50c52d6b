"""The figures that the trials report."""

from typing import NamedTuple


class Row(NamedTuple):
    """A figure, for which less is better."""

    name: str
    baseline: float | None
    """The figure with which `current` is compared, measured in the same run."""
    current: float
    limit: float | None = None
    beside: str = ""
    """What `baseline` describes, such as "etcd"."""

    @property
    def is_missed(self) -> bool:
        """Whether the figure misses its target."""
        return self.limit is not None and self.current > self.limit

    def format(self) -> str:
        """Return the row as a line below `HEADING`."""
        figures = self.current, self.limit, self.baseline
        cells = "".join(f"{'-':>11}" if each is None else f"{each:11,.2f}" for each in figures)
        ratio = f"{self.current / self.baseline:9.3f}x" if self.baseline else " " * 10
        return f"{self.name:66}{cells}{ratio} {self.beside}{'  MISSED' * self.is_missed}".rstrip()


HEADING = f"{'':66}{'current':>11}{'at most':>11}{'beside':>11}{'ratio':>10}"
