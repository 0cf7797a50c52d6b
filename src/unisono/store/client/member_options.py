"""The arguments of `embedded` that concern the replicated log."""

import os
from pathlib import Path
from typing import Final, NamedTuple

from unisono._base.errors import UsageError
from unisono._base.limits import NODES_MAX
from unisono._base.text import show_value

DEFAULT_NAMESPACE: Final = "default"
NAMESPACE_BYTES_MAX: Final = 64
SHARING_ADVICE: Final = (
    "If that is another worker of this application, run one `unisono member` on the host, and "
    "call unisono.connect() in place of embedded()"
)


class MemberOptions(NamedTuple):
    """How a node takes part in the replicated log."""

    data_dir: Path | None = None
    namespace: str = DEFAULT_NAMESPACE
    voters: int | None = None


def parse_member_options(
    data_dir: str | os.PathLike[str] | None, namespace: str, voters: int | None
) -> MemberOptions:
    """Validate the arguments. Raises UsageError."""
    if voters is not None and not 0 < voters <= NODES_MAX:
        raise UsageError(f"voters must be between 1 and {NODES_MAX}, got {voters}")
    is_valid = namespace.isprintable() and "/" not in namespace
    if not (is_valid and 0 < len(namespace.encode()) <= NAMESPACE_BYTES_MAX):
        raise UsageError(
            f"namespace must be 1 to {NAMESPACE_BYTES_MAX} bytes of printable text without a "
            f"slash, got {show_value(namespace)}"
        )
    if data_dir is not None and not os.fspath(data_dir):
        raise UsageError("data_dir must not be empty: pass a directory")
    directory = None if data_dir is None else Path(data_dir).absolute()
    return MemberOptions(directory, namespace, voters)
