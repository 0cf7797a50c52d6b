"""The catalogue of all mutants, grouped by the component that they modify."""

from importlib import import_module
from pathlib import Path
from typing import Final

from tests.mutants.core import CORE
from tests.mutants.cpg import CPG
from tests.mutants.fencing import FENCING
from tests.mutants.knet import KNET
from tests.mutants.membership import MEMBERSHIP
from tests.mutants.mutant import Mutant
from tests.mutants.ordering import ORDERING
from tests.mutants.packing import PACKING
from tests.mutants.recovery import RECOVERY
from tests.mutants.reload import RELOAD
from tests.mutants.secure import SECURE
from tests.mutants.sync import SYNC
from tests.mutants.votequorum import VOTEQUORUM

PACKAGES: Final[dict[str, tuple[Mutant, ...]]] = {
    "ordering": ORDERING,
    "recovery": RECOVERY,
    "membership": MEMBERSHIP,
    "packing": PACKING,
    "sync": SYNC,
    "cpg": CPG,
    "votequorum": VOTEQUORUM,
    "reload": RELOAD,
    "core": CORE,
    "secure": SECURE,
    "knet": KNET,
    "fencing": FENCING,
}
MUTANTS: Final = {mutant.name: mutant for package in PACKAGES.values() for mutant in package}
"""All mutants, by name."""
PACKAGE_OF: Final = {mutant.name: name for name, package in PACKAGES.items() for mutant in package}
"""The component of each mutant, by mutant name."""


def find_mutant(name: str) -> Mutant | None:
    """Return a mutant from any list in this directory, including those with tests of their own."""
    for path in sorted(Path(__file__).parent.glob("*.py")):
        if not path.name.startswith(("_", "test_")):
            for group in vars(import_module(f"tests.mutants.{path.stem}")).values():
                for each in group if isinstance(group, tuple | dict) else ():
                    if isinstance(each, Mutant) and each.name == name:
                        return each
    return None
