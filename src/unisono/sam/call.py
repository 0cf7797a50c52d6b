"""Entry point for supervised functions: `python -P call.py LOCATION`.

LOCATION comes from `locate`. The function is imported with the supervisor's `sys.path` and called
with this process's `Worker`. If it is defined in the supervisor's main script, the script is loaded
under another name so that it does not start a second supervisor.
"""

import json
import sys
from collections.abc import Callable
from functools import reduce
from importlib import import_module
from pathlib import Path
from runpy import run_path
from types import MethodType
from typing import Any, Final

MAIN: Final = "__supervised__"
"""The value of `__name__` while the supervisor's main script is loaded here."""


def locate(function: Callable[..., object]) -> str | None:
    """Return a JSON description of how to import `function`, or None if it is not importable."""
    name = getattr(function, "__qualname__", "<")
    main = sys.modules["__main__"]
    module, file = getattr(function, "__module__", None), None
    if module == "__main__":
        spec = getattr(main, "__spec__", None)
        module, file = (spec.name, None) if spec else (None, getattr(main, "__file__", None))
    # Importing a method by its name would lose its object.
    is_bound = isinstance(function, MethodType) and not isinstance(function.__self__, type)
    if "<" in name or is_bound or not (module or file):
        return None
    location = {"path": sys.path, "module": module, "file": file and str(Path(file).resolve())}
    return json.dumps({**location, "name": name})


def _import_function(location: dict[str, Any]) -> Any:
    """Import and return the function described by `location`."""
    first, *rest = location["name"].split(".")
    if location["module"]:
        target = getattr(import_module(location["module"]), first)
    else:
        target = run_path(location["file"], run_name=MAIN)[first]
    return reduce(getattr, rest, target)


def main() -> None:
    """Call the function named on the command line."""
    location = json.loads(sys.argv.pop(1))
    sys.path[:] = location["path"]
    from unisono.sam.worker import attach

    if (result := _import_function(location)(attach())) is not None:
        from unisono._os.callbacks import check_finished

        check_finished(location["name"], result)  # or status 0 would report work that was not done


if __name__ == "__main__":
    main()
