"""The checker and seed that caught each mutant, as recorded in results.json."""

import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from tests.mutants.catalogue import MUTANTS, PACKAGE_OF
from tests.mutants.hunt import Catch

RESULTS: Final = Path(__file__).with_name("results.json")


@dataclass(frozen=True, slots=True)
class Result:
    """One line of results.json."""

    mutant: str
    package: str
    what: str
    checker: str
    seed: int

    @classmethod
    def of(cls, name: str, catch: Catch) -> "Result":
        """What to keep of a catch."""
        return cls(name, PACKAGE_OF[name], MUTANTS[name].what, catch.checker, catch.seed)


def load() -> list[Result]:
    """The kept results; none before the first hunt."""
    if not RESULTS.exists():
        return []
    return [Result(**entry) for entry in json.loads(RESULTS.read_text())]


def save(results: Iterable[Result]) -> None:
    """Keep these results and no others."""
    RESULTS.write_text(json.dumps([asdict(each) for each in results], indent=1) + "\n")
