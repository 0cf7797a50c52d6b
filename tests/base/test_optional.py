"""The errors for missing dependencies. tests/system/test_installation.py follows their advice."""

import sys

import pytest

from unisono._base.optional import describe_missing, importing


def test_remedy_suits_the_interpreter(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", "/srv/my app/bin/python")
    assert "`'/srv/my app/bin/python' -m pip install lz4`" in describe_missing("lz4")


def test_only_the_missing_package_itself_gets_a_remedy() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"^the absent package is required"):
        with importing("absent"):
            __import__("a_dependency_of_it")
    with pytest.raises(ModuleNotFoundError, match=r"^No module named 'a_dependency_of_it'"):
        with importing("pytest"):
            __import__("a_dependency_of_it")
