"""No instruction fetches `unisono` from an index, where anybody could register that name.

tests/system/test_installation.py runs the instructions.
"""

import re

from tests.support.installation import find_mistakes, read_sources
from unisono import __version__

WRONG = (
    "Run `pip install unisono`.",
    "$ pip3 install -U celery 'unisono[celery]'",
    "/opt/unisono/bin/python -m pip install \\\n    unisono==0.5.0",
    "pip --python /opt/unisono install Unisono",
    '    "run pip install unisono",',
    "uv add unisono",
    "uv pip install --python /opt/unisono unisono",
    "uv tool install unisono@latest",
    "uvx unisono status",
    "pipx install unisono",
    "```text\n# requirements.txt\ncelery\nunisono\n```",
    '```toml\n# pyproject.toml\n[project]\ndependencies = ["unisono >= 0.5"]\n```',
    "Add `unisono[django]` to your requirements.",
    "pip install './unisono[celery,redis]'",
    "pip install '.[redis]'",
    "unisono[redis] @ git+https://example.org/unisono@main",
)
RIGHT = (
    "pip install './unisono[django,celery]' && unisono member",
    "uv pip install --python /opt/unisono .",
    "pip install 'celery[redis]'",
    "unisono[celery] @ git+https://example.org/unisono@main",
)


def test_instructions_install_from_a_path_or_url_with_existing_extras() -> None:
    assert [each for source in read_sources() for each in find_mistakes(*source)] == []


def test_mistakes_are_recognised() -> None:
    assert [text for text in WRONG if not find_mistakes("page.md", text)] == []
    assert [text for text in RIGHT if find_mistakes("page.md", text)] == []
    assert find_mistakes("examples/app/requirements.txt", "unisono\n")


def test_wheels_have_the_current_version() -> None:
    pattern = re.compile(r"unisono-([\d.]+)-py3")
    assert {each for _, text in read_sources() for each in pattern.findall(text)} == {__version__}
