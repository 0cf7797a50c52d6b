"""An in-memory process group with totally ordered delivery, for tests of sans-I/O protocols."""

from collections import deque
from collections.abc import Callable, Container
from random import Random
from typing import Generic, TypeAlias, TypeVar

Member: TypeAlias = tuple[int, int]
"""A node ID and a PID."""
P = TypeVar("P")


class OrderedGroup(Generic[P]):
    """Processes that all receive the same messages in the same order.

    Each sender's messages are delivered in the order in which it sent them. Subclasses announce
    membership changes to their processes and collect the messages that these want to send.
    """

    def __init__(self) -> None:
        self.processes: dict[Member, P] = {}
        self.pending: deque[tuple[Member, bytes]] = deque()
        """The undelivered messages and their senders, in delivery order."""

    def send(self, sender: Member, *messages: bytes) -> None:
        """Queue messages for delivery."""
        self.pending.extend((sender, message) for message in messages)

    def discard_pending(self, sender: Member) -> None:
        """Drop a sender's undelivered messages."""
        self.pending = deque(item for item in self.pending if item[0] != sender)

    def remove(self, member: Member) -> P:
        """Remove and return a process. Its undelivered messages are lost."""
        self.discard_pending(member)
        return self.processes.pop(member)

    def reorder(self, random: Random, delayed: Container[Member | None] = ()) -> bool:
        """Move a random sender's oldest message to the front, skipping `delayed` senders.

        Return False if there is no such message.
        """
        senders = [sender for sender, _ in self.pending if sender not in delayed]
        if not senders:
            return False
        chosen = random.choice(senders)
        message = next(item for item in self.pending if item[0] == chosen)
        self.pending.remove(message)
        self.pending.appendleft(message)
        return True

    def deliver_next(self, receive: Callable[[P, bytes, Member], object]) -> bool:
        """Pass the next message to `receive` for each process. Return False if there is none."""
        if not self.pending:
            return False
        sender, message = self.pending.popleft()
        for process in self.processes.values():
            receive(process, message, sender)
        return True
