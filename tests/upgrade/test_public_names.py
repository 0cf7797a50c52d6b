"""The public names of the last release still work, or the changelog has a step for them."""

from functools import cache

import pytest

from tests.support.cases import in_one_test
from tests.upgrade import public_names
from tests.upgrade.public_names import KINDS, find_broken, read_upgrade_steps

pytestmark = pytest.mark.long


@cache
def current(kind: str) -> frozenset[str]:
    return frozenset(KINDS[kind]())


@pytest.mark.parametrize("kind", KINDS)
def test_names_of_the_last_release_still_work(kind: str) -> None:
    broken = "\n".join(public_names.check(kind, current(kind)))
    assert not broken, (
        f"These public names of the last release have gone or changed:\n{broken}\n"
        "If users gain from that, name each in backticks under `Upgrade steps` in CHANGELOG.md."
    )


def test_every_command_with_json_output_is_covered() -> None:
    covered = {line.partition(" --json")[0] for line in current("json")}
    assert covered == {*public_names.list_json_commands()}, "update tests/upgrade/json_output.py"


@pytest.mark.parametrize(
    ("kind", "name", "changed"),
    [
        ("python", "unisono.Counter.add", "async def(self, step=...)"),
        ("python", "unisono.CsError.TIMEOUT", "= 6"),
        ("commands", "unisono data get --prefix", "value"),
        ("commands", "unisono fence exit 3", None),
        ("json", "unisono data get --json .revision", "number|string"),
        ("configuration", "unisonod.conf totem.rrp_mode", None),
        ("configuration", "URL lease", None),
        ("configuration", "UNISONO_LOCK_TOKEN", None),
        ("metrics", "unisono_up", "gauge {node}"),
        ("chart", ".Values.storage.size", "integer"),
    ],
)
def test_name_may_go_or_change_only_with_an_upgrade_step(
    kind: str, name: str, changed: str | None
) -> None:
    names = current(kind)
    others = {line for line in names if line.partition(": ")[0] != name}
    for edited in (others, others | {f"{name}: {changed}"})[: 2 if changed else 1]:
        assert {
            line.split(" -> ")[0].partition(": ")[0] for line in find_broken(names, edited)
        } == {name}
        assert find_broken(names, edited, f"Replace `{name.removeprefix('unisonod.conf ')}`.") == []


def test_step_covers_the_parts_of_a_name_only_if_that_has_gone() -> None:
    recorded = ["unisono.Lock: class", "unisono.Lock.name", "unisono.LockInfo: class"]
    steps = "Replace `unisono.Lock` in `unisono`."
    assert find_broken(recorded, [], steps) == ["unisono.LockInfo: class -> gone"]
    assert find_broken(recorded, recorded[::2], steps) == ["unisono.Lock.name -> gone"]


def test_only_upgrade_steps_since_the_last_release_count() -> None:
    entry = "\n## {} (date)\n\n### Upgrade steps\n\n`{}`\n\n### Added\n\n`added`\n"
    changelog = entry.format("0.7.0", "new") + entry.format("0.6.0", "old")
    assert read_upgrade_steps(changelog, "0.6.0").split() == ["`new`"]


@in_one_test(
    ("old", "new", "is_compatible"),
    [
        ("def(a)", "def(a, b=..., *, c=...)", True),
        ("def(a, /)", "def(b)", True),
        ("def(a, *, b)", "def(a=..., b=...)", True),
        ("def(a, *, b=...)", "def(a=..., b=...)", True),
        ("def(a)", "async def(a)", False),
        ("def(a)", "def(b)", False),
        ("def(a)", "def(a, b)", False),
        ("def(a)", "def(a, *, b)", False),
        ("def(a)", "def(a, /)", False),
        ("def(a)", "def(*, a)", False),
        ("def(a=...)", "def(a)", False),
        ("def(a, b=...)", "def(a, c=..., b=...)", False),
        ("def(*, a=...)", "def()", False),
        ("def(*a)", "def(b=..., *a)", False),
        ("def(**a)", "def()", False),
        ("needs 1 operands", "needs 0 operands", True),
        ("needs 1 operands", "needs 2 operands", False),
        ("null|number", "number", True),
    ],
)
def test_compatible_changes(old: str, new: str, is_compatible: bool) -> None:
    assert public_names.satisfies(old, new) == is_compatible
