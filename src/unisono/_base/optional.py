"""Errors that explain how to install an optional dependency.

They name the dependency itself and never an extra of Unisono, which is not on the package index.
"""

import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec


def describe_missing(package: str, deb: str = "") -> str:
    """Say that `package` is required, and how to install it for the running interpreter.

    `deb` is its Debian package, if Debian 13 has a version that is recent enough. An environment
    without pip is assumed to be one of uv's.
    """
    if sys.prefix == "/usr":  # the distribution manages this interpreter, so pip refuses it
        remedy = f"run `apt install {deb}`" if deb else "use a virtual environment"
        return f"the {package} package is required: {remedy}"
    python = shlex.quote(sys.executable)
    command = f"{python} -m pip install" if find_spec("pip") else f"uv pip install -p {python}"
    return f"the {package} package is required: run `{command} {package}`"


@contextmanager
def importing(package: str, deb: str = "") -> Iterator[None]:
    """Add the remedy to a ModuleNotFoundError in the block, if it is `package` that is missing."""
    try:
        yield
    except ModuleNotFoundError:
        if find_spec(package):
            raise
        raise ModuleNotFoundError(describe_missing(package, deb), name=package) from None
