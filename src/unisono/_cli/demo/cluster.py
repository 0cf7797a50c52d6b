"""The cluster of the demonstration, as its course sees it: who runs where is not its matter."""

from collections.abc import Sequence
from typing import Protocol

from unisono._cli.demo.replica import Report


class Participant(Protocol):
    """One of the three replicas, with the process that is killed and started again."""

    @property
    def pid(self) -> int:
        """Of that process, 0 while it does not run."""
        ...

    @property
    def report(self) -> Report:
        """What the replica said last."""
        ...

    def start(self) -> None:
        """Start the process, again if it was killed."""
        ...

    def kill(self) -> None:
        """SIGKILL: no goodbye, no cleaning up."""
        ...


class Cluster(Protocol):
    """All of them."""

    @property
    def participants(self) -> Sequence[Participant]:
        """By node id, from 1 on."""
        ...

    @property
    def killed(self) -> str:
        """What is killed, for people."""
        ...

    async def start(self) -> None:
        """Start everything."""
        ...

    async def stop(self) -> None:
        """End everything; also after an error."""
        ...

    def write(self) -> None:
        """Let the writers begin."""
        ...

    def finish(self) -> None:
        """Let them come to an end."""
        ...

    def compare(self) -> None:
        """Ask for the digests."""
        ...

    def check(self) -> None:
        """UnisonoError when something has ended by itself."""
        ...

    def log_end(self) -> str:
        """The last lines of all logs."""
        ...
