"""The version: also of the package, whose metadata takes long to read."""

from typing import Final

VERSION: Final = "0.1.0"
