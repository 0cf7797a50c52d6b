"""A stand-in for the next release of unisono-aisd, which also supports the next format level.

At that level a snapshot has a kind of record that the current release cannot read.
"""

import sys
from collections.abc import Iterator
from unittest.mock import patch

from unisono._base.levels import Levels
from unisono.ais.wire import versions

NEW_RECORD = b"\xf0only at the next level"


def main() -> int:
    with patch.object(versions, "LEVELS", Levels(versions.LEVELS.low, versions.LEVELS.high + 1)):
        from unisono.ais.daemon import main as daemon
        from unisono.ais.services.state import Snapshot, State

        newest = versions.LEVELS.high
    snapshot, add = State.snapshot, Snapshot.add

    def write(state: State) -> Iterator[bytes]:
        yield from snapshot(state)
        if state.level == newest:
            yield NEW_RECORD

    def read(receiver: Snapshot, record: bytes) -> None:
        if record != NEW_RECORD:
            add(receiver, record)

    with patch.object(State, "snapshot", write), patch.object(Snapshot, "add", read):
        return daemon.main()


if __name__ == "__main__":
    sys.exit(main())
