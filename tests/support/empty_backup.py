"""The recovery that loses the most: that from a backup of a cluster's first moment."""

import shutil
from pathlib import Path

from unisono.replication.protocol.log import ORIGIN, ViewRecord
from unisono.replication.protocol.storage import Contents
from unisono.replication.storage.maintenance import find_last_view, read_log, restore


def restore_empty(data_dir: Path) -> None:
    """Replace a stopped member's data with a successor that has none, and that clients follow."""
    log = read_log(data_dir)
    _, configuration = find_last_view(log.contents)
    assert configuration is not None
    first = ViewRecord(1, configuration, (), (), is_forced=False).to_entry(ORIGIN)
    shutil.rmtree(data_dir)
    restore(log._replace(contents=Contents(None, None, (), [first])), data_dir)
