"""The checker and seed that caught each mutant, as recorded in results.json."""

import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from tests.mutants.catalogue import MUTANTS, PACKAGE_OF
from tests.mutants.search import Catch

RESULTS: Final = Path(__file__).with_name("results.json")


@dataclass(frozen=True, slots=True)
class Result:
    """One entry in results.json."""

    mutant: str
    package: str
    what: str
    checker: str
    seed: int

    @classmethod
    def of(cls, name: str, catch: Catch) -> "Result":
        """Return the entry that records a catch of the named mutant."""
        return cls(name, PACKAGE_OF[name], MUTANTS[name].what, catch.checker, catch.seed)


def load() -> list[Result]:
    """Return the recorded results, or an empty list if there are none yet."""
    if not RESULTS.exists():
        return []
    return [Result(**entry) for entry in json.loads(RESULTS.read_text())]


def save(results: Iterable[Result]) -> None:
    """Replace the recorded results."""
    RESULTS.write_text(json.dumps([asdict(entry) for entry in results], indent=1) + "\n")
