"""The class that these tests replicate."""

from contextvars import ContextVar
from dataclasses import dataclass

from unisono import Replicated, command, query

DEVIATION: ContextVar[int] = ContextVar("deviation", default=0)


@dataclass
class Guest:
    name: str


class SoldOut(LookupError):
    def __init__(self, wanted: int, free: int) -> None:
        super().__init__(f"wanted {wanted}, but only {free} are free")
        self.free = free


class Seats(Replicated):
    def __init__(self) -> None:
        self.sold = 0
        self.notes: dict[str, str] = {}

    def __len__(self) -> int:
        return self.sold

    @command
    def book(self, count: int = 1) -> int:
        if self.sold + count > 10_000:
            raise SoldOut(count, 10_000 - self.sold)
        self.sold += count or DEVIATION.get()
        return self.sold

    @command
    def note(self, guest: Guest, text: str) -> str:
        self.notes[guest.name] = text
        return text * 3

    @query
    def count(self) -> int:
        return self.sold

    @query
    def find_note(self, guest: Guest) -> str:
        return self.notes[guest.name]

    @query
    def cheat(self) -> None:
        self.sold = 0

    def describe(self) -> str:
        return f"{self.sold} sold"
