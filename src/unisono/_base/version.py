"""The package version, kept here because reading the package metadata is slow."""

from typing import Final

VERSION: Final = "0.8.0"
__version__: str = VERSION
