"""Follow every installation instruction in a new environment, beside a clone named `unisono`.

These tests need the package index, and fail without it.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.installation import ROOT, Instruction, find_instructions, read_sources

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

IMPORTS = {
    "celery": "unisono.contrib.celery",
    "compression": "lz4.block, zstandard",
    "django": "unisono.contrib.django",
    "libvirt": "libvirt",
    "metrics": "unisono._daemon.exposition",
    "patroni": "unisono.contrib.patroni",
    "tooz": "unisono.contrib.tooz",
}
"""What each extra is for."""
NEEDS = {
    "prometheus-client": """
from unisono.cli import metrics
metrics.run(["--instance", "."])
import prometheus_client
""",
    "libvirt-python": """
from unisono.fencing.daemon.hypervisors.libvirt_hypervisor import load_libvirt
load_libvirt()
""",
    **{name: f"import {IMPORTS[name]}" for name in ("celery", "django", "patroni", "tooz")},
}
"""For each optional dependency, a program that fails without it, and prints a remedy."""


def list_cases() -> list[tuple[str, Instruction]]:
    """Pair each distinct instruction with a command that follows it."""
    found = {
        instruction
        for name, text in read_sources()
        if name != "src/unisono/_base/optional.py"  # its commands are run as they are printed
        for instruction in find_instructions(name, text)
    }
    commands = {
        "requirements.txt": (
            "pip install -r requirements.txt",
            "uv pip install -r requirements.txt",
        ),
        "pyproject.toml": ("pip install .", "uv sync"),
    }
    return [
        (command, each)
        for each in sorted(found)
        for command in commands.get(each.file_name, [each.text])
    ]


CASES = list_cases()


class Workplace:
    """A directory with a clone, and with an empty virtual environment that is activated."""

    def __init__(self, directory: Path, tools: Path, *, has_pip: bool) -> None:
        self.directory, self.venv = directory, directory / ".venv"
        self.clone = directory / "unisono"
        self._environment = {
            **{key: value for key, value in os.environ.items() if not key.startswith("PYTHON")},
            "PATH": f"{self.venv}/bin:{tools}/uv/bin:{os.defpath}",
            "VIRTUAL_ENV": str(self.venv),
            "UV_CACHE_DIR": str(tools / "cache"),
            "UV_TOOL_DIR": str(directory / "tools"),
            "UV_TOOL_BIN_DIR": str(self.venv / "bin"),
            "PIP_COMPILE": "no",
        }
        self.run(f"git clone -q {tools}/unisono")
        python = shlex.quote(sys.executable)
        self.run(f"{python} -m venv .venv" if has_pip else f"uv venv --python {python} .venv")

    def attempt(self, command: str, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["bash", "-c", command],
            cwd=cwd or self.directory,
            env=self._environment,
            capture_output=True,
            text=True,
        )

    def run(self, command: str, cwd: Path | None = None) -> str:
        done = self.attempt(command, cwd)
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout


@pytest.fixture(scope="module")
def tools(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a directory with uv, and with a repository of the working tree."""
    directory = tmp_path_factory.mktemp("tools")
    argv = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(argv, cwd=ROOT, text=True).split("\0"):
        if (ROOT / name).is_file():
            (directory / "unisono" / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, directory / "unisono" / name)
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org"]
    for arguments in (["init", "-q"], ["add", "."], ["commit", "-qm", "test"]):
        subprocess.run([*git, *arguments], cwd=directory / "unisono", check=True)
    pip = [sys.executable, "-m", "pip", "install", "-q", "--target", directory / "uv", "uv"]
    subprocess.run(pip, check=True)
    return directory


def build_wheel(place: Workplace) -> None:
    """Run the manual's command, with the pip of the tests because the environment may have none."""
    (command,) = (command for command, _ in CASES if command.startswith("pip wheel"))
    place.run(f"{shlex.quote(sys.executable)} -m {command}")


@pytest.mark.parametrize(
    ("command", "instruction"),
    CASES,
    ids=[
        f"{command} ({each.requirements()[0]})" if each.file_name else command
        for command, each in CASES
    ],
)
def test_instruction_installs_what_it_is_for(
    tools: Path, tmp_path: Path, command: str, instruction: Instruction
) -> None:
    assert not instruction.uses_index_for_unisono()
    place = Workplace(tmp_path, tools, has_pip=not command.startswith("uv"))
    words = instruction.requirements()
    if any(".whl" in word for word in words):
        build_wheel(place)
    if instruction.file_name:
        commit = place.run("git rev-parse HEAD", place.clone).strip()
        url = f"file://localhost{place.clone}"  # Debian 12's pip rejects a URL without a host
        text = instruction.text.replace("REPOSITORY@COMMIT", f"{url}@{commit}")
        (tmp_path / instruction.file_name).write_text(text)
    elif command.startswith("uv add"):
        place.run("uv init --bare --name orders")
    is_in_clone = any(re.fullmatch(r"\.(\[.*\])?", word) for word in words)
    place.run(
        command.replace("/opt/unisono", str(place.venv)), place.clone if is_in_clone else None
    )

    if command.startswith("pip wheel"):  # other cases install it
        assert [*tmp_path.glob("vendor/unisono-*.whl")]
        return
    modules = [IMPORTS[extra] for extra in instruction.extras()]
    if not instruction.file_name:
        arguments = words[words.index("install" if "install" in words else "add") + 1 :]
        modules += [word for word in arguments if word.isidentifier()]  # such as pytest
    if is_in_clone or "unisono" in instruction.text.replace("/opt/unisono", ""):
        assert place.run("unisono version")
    for module in modules:
        place.run(f"python -c 'import {module}'")


@pytest.mark.parametrize(
    ("installer", "packages"), [("pip", [*NEEDS]), ("uv pip", ["prometheus-client", "django"])]
)
def test_error_messages_install_what_is_missing(
    tools: Path, tmp_path: Path, installer: str, packages: list[str]
) -> None:
    """libvirt-python is compiled, which needs the packages of `make setup`."""
    place = Workplace(tmp_path, tools, has_pip=installer == "pip")
    place.run(f"{installer} install ./unisono")
    for package in packages:
        program = f"python -c {shlex.quote(NEEDS[package])}"
        failed = place.attempt(program)
        remedy = re.search(f"the {package} package is required: .*?`(.*?)`", failed.stderr)
        assert failed.returncode and remedy, failed
        python = remedy[1].partition(" -m ")[0]  # an environment of uv has no pip
        command = remedy[1] if installer == "pip" else f"uv pip install -p {python} {package}"
        place.run(f"unset VIRTUAL_ENV; PATH=${{PATH#*:}}; {command}", Path("/"))
        place.run(program)
