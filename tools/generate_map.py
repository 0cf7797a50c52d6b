"""Generate docs/map.md from the import contracts and the package docstrings.

Usage: python -m tools.generate_map [--check]
"""

import ast
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

from tools.pages import ROOT, finish

SOURCE = ROOT / "src" / "unisono"
TARGET = ROOT / "docs" / "map.md"

PAGE = """\
<!-- Written by tools/generate_map.py from the docstrings; do not edit. -->
# Source code overview

`src/unisono` is layered. A package imports only from the layers below it, and packages in the same
layer do not import each other; `lint-imports` enforces this. A leading underscore marks a package
as private.

```text
{layers}
```

Packages marked *sans-I/O* use no sockets, clocks, files or random numbers, so the simulator runs
the same code as the daemon. [Sans-I/O](explanation/machines.md) describes their interface.

{packages}

## Where to start reading

* `_engine/totem/states.py` has the states of a ring member and the transitions between them.
* `_engine/totem/ordering.py` is the ordering protocol; `token_visit.py` adds our optimisations.
* `_engine/services/cpg/` implements process groups on top of the ring.
* `_client/aio/cluster.py` is the entry point of the Python API.
* `tests/scenarios/` shows, as plain text, how a cluster reacts when nodes and links fail.
"""


def read_summary(package: Path) -> str:
    """Return the first paragraph of a package's or module's docstring, on one line."""
    file = package / "__init__.py" if package.is_dir() else package.with_suffix(".py")
    docstring = ast.get_docstring(ast.parse(file.read_text())) or ""
    return " ".join(docstring.split("\n\n")[0].split())


def describe(package: Path, sans_io: set[str], depth: int = 0) -> Iterator[str]:
    """Yield Markdown list items for a package and its direct subpackages."""
    name = ".".join(package.relative_to(SOURCE.parent).parts)
    note = " *(sans-I/O)*" if name in sans_io else ""
    yield f"{'  ' * depth}* `{package.name}`: {read_summary(package)}{note}"
    if depth == 0:
        for init in sorted(package.glob("*/__init__.py")):
            yield from describe(init.parent, sans_io, depth + 1)


def main() -> int:
    linter = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
    contracts = {contract["id"]: contract for contract in linter["contracts"]}
    layers = [layer.split(" | ") for layer in contracts["layers"]["layers"]]
    sans_io = set(contracts["pure"]["source_modules"])
    packages = [SOURCE / name for layer in layers for name in layer]
    page = PAGE.format(
        layers="\n".join("   ".join(layer) for layer in layers),
        packages="\n".join(line for package in packages for line in describe(package, sans_io)),
    )
    return finish({TARGET: page})


if __name__ == "__main__":
    sys.exit(main())
