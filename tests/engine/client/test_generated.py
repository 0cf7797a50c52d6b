"""Tests of the blocking client that is generated from the asyncio client.

tests/tidy checks that the generated files are up to date.
"""

import inspect
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import unisono
from unisono import blocking
from unisono.engine.client.aio.node import Node as AsyncNode
from unisono.engine.client.sync.group import Group
from unisono.engine.client.sync.node import Node

ROOT = Path(__file__).parents[3]
GENERATOR = ROOT / "tools/generate_blocking.py"


def run(generator: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, str(generator), *arguments]
    return subprocess.run(command, capture_output=True, text=True)


@pytest.mark.slow
def test_generator_detects_and_repairs_edited_file(tmp_path: Path) -> None:
    name = "group.py"
    for part in ("tools", "src"):
        shutil.copytree(ROOT / part, tmp_path / part)
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    generator = tmp_path / "tools" / GENERATOR.name
    assert run(generator, "--check").returncode == 0
    edited = tmp_path / "src/unisono/engine/client/sync" / name
    edited.write_text(edited.read_text() + "\nEXTRA = 1\n")
    result = run(generator, "--check")
    assert result.returncode == 1
    assert name in result.stdout
    assert run(generator).returncode == 0
    assert run(generator, "--check").returncode == 0
    assert "EXTRA" not in edited.read_text()


def public_names(cls: type[object]) -> set[str]:
    return {attribute for attribute in dir(cls) if not attribute.startswith("_")}


@pytest.mark.parametrize("name", ["Cluster", "Dict", "Set", "Counter", "Queue", "Lock", "Lease"])
def test_blocking_class_has_the_same_public_names(name: str) -> None:
    assert public_names(getattr(blocking, name)) == public_names(getattr(unisono, name))


@pytest.mark.parametrize(("generated", "original"), [(Node, AsyncNode), (Group, unisono.Group)])
def test_generated_class_mirrors_asyncio_class(
    generated: type[object],
    original: type[object],
) -> None:
    assert public_names(original) == public_names(generated)
    for attribute in vars(generated).values():
        assert not inspect.iscoroutinefunction(attribute)
        assert not inspect.isasyncgenfunction(attribute)
    source = inspect.getsource(sys.modules[generated.__module__])
    assert "Generated from" in source.splitlines()[0]
    assert not re.findall(r"await|async|event loop\b(?!-)|\btasks?\b|cancel", source)
