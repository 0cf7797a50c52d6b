"""The switch with which simulations keep blocking calls out of worker threads."""

from contextvars import ContextVar
from typing import Final

run_inline: Final[ContextVar[bool]] = ContextVar("unisono_run_inline", default=False)
"""Whether blocking calls run inline. Simulations set this to stay deterministic."""
