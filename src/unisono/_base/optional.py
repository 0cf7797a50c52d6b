"""Errors that explain how to install an optional dependency.

They name the dependency itself and never an extra of Unisono, which is not on the package index.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec

from unisono._base.text import format_command


def describe_missing(package: str) -> str:
    """Say that `package` is required, and how to install it for the running interpreter."""
    command = format_command("", sys.executable, "-m", "pip", "install", package)
    return f"the {package} package is required: install it for this Python, as with `{command}`"


@contextmanager
def importing(package: str) -> Iterator[None]:
    """Add the remedy to a ModuleNotFoundError in the block, if it is `package` that is missing."""
    try:
        yield
    except ModuleNotFoundError:
        if find_spec(package):
            raise
        raise ModuleNotFoundError(describe_missing(package), name=package) from None
