"""unisono-fenced leaves group level 5 with a stop on all hosts, and keeps its open migrations."""

from collections.abc import Callable

import pytest

from tests.upgrade.fencing import Fencing
from tests.upgrade.refusal import assert_refused
from tests.upgrade.releases import Release

pytestmark = [pytest.mark.slow, pytest.mark.interop, pytest.mark.timeout(1200)]

OLD_REASON = "{}: the VM has migrated, and no host of this cluster has received it"
NEW_REASON = "`unisono fence confirm --vm {}`"


def test_open_migration_survives_an_upgrade_and_a_rollback(
    deploy: Callable[..., Fencing], release: Callable[[str], Release]
) -> None:
    old, new = release("0.5.0"), release("head")
    fencing = deploy(Fencing, old, new)
    fencing.boot()
    fencing.migrate_outside("first", 1)
    fencing.replace_all(new)
    fencing.check_waiting("first", NEW_REASON.format("first"))
    fencing.confirm("first")
    fencing.migrate_outside("second", 3)
    fencing.replace_all(old)
    fencing.check_waiting("second", OLD_REASON.format("second"))
    fencing.replace_all(new)
    fencing.check_waiting("second", NEW_REASON.format("second"))
    fencing.confirm("second")


def test_releases_refuse_each_other(
    deploy: Callable[..., Fencing], release: Callable[[str], Release]
) -> None:
    old, new = release("0.5.0"), release("head")
    fencing = deploy(Fencing, old, new)
    fencing.boot()
    assert_refused(fencing, new, old)
