"""Compare the public Python API with its record, with the reference, and with its blocking twin."""

import re
from difflib import unified_diff
from importlib import import_module

import pytest

from tools import record_api
from tools.generate_blocking import NAMES, unwrap_awaitables
from tools.record_api import COMMAND, MODULES, RECORD, SUPPORTING, read_api

DIFFERENCES = {
    "unisono.__version__": "It describes the package, not an API.",
    "unisono.KeyWatch.__await__": "A blocking watch has started by the time `watch` returns.",
}
"""The names and members that the blocking API lacks or declares otherwise, each with its reason."""


def test_api_is_as_recorded() -> None:
    recorded, actual = RECORD.read_text().splitlines(), record_api.render().splitlines()
    changes = "\n".join(unified_diff(recorded, actual, "recorded", "actual", lineterm=""))
    assert not changes, (
        f"The public API has changed:\n{changes}\n"
        f"If that is deliberate, describe it in CHANGELOG.md and run: {COMMAND}"
    )


def test_reference_lists_the_recorded_names() -> None:
    """One sentence covers `ais.blocking`, and a generated page the standard's functions."""
    text = "".join(path.read_text() for path in RECORD.parent.glob("python*.md"))
    documented = set(re.findall(r"^Full name: `([\w.]+)`$", text, re.MULTILINE))
    api = read_api()
    # `StopFlag` is any kind of event, as the docstrings say.
    recorded = {name for name in api[SUPPORTING] if not name.endswith(".StopFlag")} | {
        f"{module}.{name}"
        for module in MODULES
        for name, lines in api[module].items()
        if not lines[0].startswith(("alias", "module")) and module != "unisono.ais.blocking"
        if not name.startswith(("sa", "SA_")) or module != "unisono.ais.sa"
    }
    in_prose = {"unisono.__version__", "unisono.ais.sa.VERSION", "unisono.ais.sa.SaAisErrorT"}
    assert all(f"`{name.removeprefix('unisono.ais.')}`" in text for name in in_prose)
    assert documented | in_prose == recorded


@pytest.mark.parametrize("module", [each for each in MODULES if ".contrib." not in each])
def test_recorded_names_are_the_ones_that_run(module: str) -> None:
    """The record follows the imports for type checkers, and a program the lazy ones."""
    for name in record_api.exports(module):
        value = getattr(import_module(module), name)
        if definition := record_api.find(module, name):
            assert value is getattr(import_module(definition.module), definition.name)
        else:
            assert value is import_module(f"{module}.{name}")


def as_blocking(line: str) -> str:
    line = unwrap_awaitables(line.replace("async def", "def"))
    return re.sub(r"\w+", lambda word: NAMES.get(word[0], word[0]), line)


def test_asyncio_and_blocking_apis_agree() -> None:
    api, differences = read_api(), set()
    for module in ("unisono", "unisono.ais"):
        ours, theirs = api[module], api[f"{module}.blocking"]
        for name in ours | theirs:
            lines, twins = ours.get(name, [""]), theirs.get(name, [])
            if lines[0].startswith("module") or twins[:1] == [f"alias {name} = {module}.{name}"]:
                continue
            definition = record_api.find(module, name)
            if module == "unisono.ais" and definition and ".aio." not in definition.module:
                continue  # `ais.blocking` is reached through `ais`, which has the value types
            for line in set(map(as_blocking, lines)) ^ set(twins):
                member = re.match(r"    (?:.*?def )?(\w+)", line)
                differences.add(f"{module}.{name}.{member[1]}" if member else f"{module}.{name}")
    assert differences == set(DIFFERENCES)


def test_asyncio_and_blocking_apis_share_their_exceptions() -> None:
    """Otherwise `except` with the class of one API would miss the errors of the other."""
    for module in ("unisono", "unisono.ais"):
        for name in record_api.exports(f"{module}.blocking"):
            value = getattr(import_module(f"{module}.blocking"), name)
            if isinstance(value, type) and issubclass(value, Exception):
                assert value is getattr(import_module(module), name)
