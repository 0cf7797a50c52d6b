"""Find the instructions for installing Python packages in the manual, the examples and the code."""

import re
import shlex
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).resolve().parents[2]
PROJECT: Final = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
_SOURCES: Final = (
    "*.md", "docs/**/*.md", "examples/**/*", "packaging/**/*", "src/**/*.py",
)  # fmt: skip
_COMMAND: Final = re.compile(
    r"""(?<![\w/.-])
    (?: (?:[\w/.-]*python[\d.]*\ -m\ | [\w/.-]*/)? pip3?\ (?:-\S+\ (?:\S+\ )?)* (?:install|wheel)
      | uv\ (?:pip\ install|tool\ install|tool\ run|add|run\ --with)
      | uvx
      | pipx\ (?:install|inject|run)
    )\ [^`\n]+""",
    re.VERBOSE,
)
_FILE_BLOCK: Final = re.compile(
    r"(?ms)```\w*\n *# (requirements\.txt|pyproject\.toml)\n(.*?)^ *```"
)
_LOOSE_REQUIREMENT: Final = re.compile(
    r"unisono(?<![\w/.-]unisono)(?:\[[\w, -]+\]|[=<>~]=\d)(?: @ \S+)?"
)
_FROM_INDEX: Final = re.compile(r"(?i)unisono\s*(?:\[[^]]*\])?\s*(?:[=<>~!;].*|@[\d.]+|@latest)?")


class Instruction(NamedTuple):
    """A command, or the contents of a file that lists requirements."""

    text: str
    file_name: str = ""

    def requirements(self) -> list[str]:
        """Return what is to be installed. For a command, this includes its other words."""
        if self.file_name == "pyproject.toml":
            return list(tomllib.loads(self.text)["project"]["dependencies"])
        if self.file_name:
            return [line.partition(" #")[0].strip() for line in self.text.splitlines()]
        try:
            return shlex.split(self.text, comments=True)
        except ValueError:  # the command ends a string literal
            return [word.strip("\"',)") for word in self.text.split()]

    def extras(self) -> set[str]:
        """Return the extras of Unisono that this asks for."""
        pattern = re.compile(r"(?:\.|[\w./-]*unisono[\w./-]*)\[(.*?)\]")
        lists = (found[1] for found in map(pattern.match, self.requirements()) if found)
        return {extra.strip() for each in lists for extra in each.split(",")}

    def uses_index_for_unisono(self) -> bool:
        return any(map(_FROM_INDEX.fullmatch, self.requirements()))


def read_sources() -> Iterator[tuple[str, str]]:
    """Yield the name and the text of every file that may tell a user what to install."""
    for path in sorted({path for pattern in _SOURCES for path in ROOT.glob(pattern)}):
        if path.is_file() and not {"_build", "__pycache__"} & {*path.relative_to(ROOT).parts}:
            yield str(path.relative_to(ROOT)), path.read_text(errors="replace")


def find_instructions(name: str, text: str) -> list[Instruction]:
    """Return the instructions in a file. In the manual, a block names its file in a comment."""
    if re.fullmatch(r"requirements.*\.txt", Path(name).name):
        return [Instruction(text, "requirements.txt")]
    if Path(name).name == "pyproject.toml":
        return [Instruction(text, "pyproject.toml")]
    lines = text.replace("\\\n", "").splitlines()
    commands = _COMMAND.findall("\n".join(line for line in lines if "pip" in line or "uv" in line))
    return [
        *(Instruction(re.split(" && |  +#", command)[0].strip()) for command in commands),
        *(Instruction(contents, file_name) for file_name, contents in _FILE_BLOCK.findall(text)),
    ]


def find_mistakes(name: str, text: str) -> list[str]:
    """Describe whatever would fetch Unisono from an index, or asks for an extra that it lacks."""
    loose = [Instruction(each, "requirements.txt") for each in _LOOSE_REQUIREMENT.findall(text)]
    mistakes = []
    for instruction in (*find_instructions(name, text), *loose):
        if instruction.uses_index_for_unisono():
            mistakes.append(f"{name}: fetches unisono from an index: {instruction.text}")
        for extra in sorted(instruction.extras() - PROJECT["optional-dependencies"].keys()):
            mistakes.append(f"{name}: there is no extra {extra}: {instruction.text}")
    return mistakes
