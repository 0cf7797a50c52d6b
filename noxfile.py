"""Run the quick suite with the versions that users have. See "Versions" in tests/README.md."""

import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import nox
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

nox.options.envdir = str(Path(sys.prefix, "nox"))
nox.options.default_venv_backend = "venv"
nox.options.reuse_venv = "yes"
nox.options.download_python = "never"
nox.options.error_on_missing_interpreters = True

PYPROJECT = nox.project.load_toml("pyproject.toml")
EXTRAS = PYPROJECT["project"]["optional-dependencies"]
TEST_REQUIREMENTS = nox.project.dependency_groups(PYPROJECT, "test")
CONDA_FORGE = ["--override-channels", "--channel=conda-forge"]


def interpreter(version: str) -> dict[str, Any]:
    """Return session options for this version of Python: an installed one, or conda-forge's."""
    # A list puts the version into the environment's name, so that a new one gets a new environment.
    options = {"python": [version]}
    parts = version.split(".")
    for program in filter(None, [sys.executable, shutil.which("python{}.{}".format(*parts))]):
        found = subprocess.run([program, "-V"], check=False, capture_output=True, text=True)
        if found.stdout.removeprefix("Python ").strip().split(".")[: len(parts)] == parts:
            return options
    return options | {"venv_backend": "micromamba", "venv_params": CONDA_FORGE}


def read_pins(name: str) -> list[str]:
    """Return the pins in a file in `constraints`."""
    lines = Path("constraints", f"{name}.txt").read_text().splitlines()
    return [line for line in lines if not line.startswith("#")]


def lowest_pins() -> list[str]:
    """Pin each requirement in pyproject.toml that has a lower bound to that bound."""
    extras = [each for extra in EXTRAS.values() for each in extra]
    declared = [*PYPROJECT["project"]["dependencies"], *extras, *TEST_REQUIREMENTS]
    return [each.replace(">=", "==") for each in declared if ">=" in each]


def install(session: nox.Session, overrides: list[str], *requirements: str) -> None:
    """Install Unisono and what its tests need, as pinned in `overrides` or else in dev.txt."""
    pins = {canonicalize_name(Requirement(pin).name): pin for pin in read_pins("dev") + overrides}
    constraints = Path(session.bin).with_name("constraints.txt")
    constraints.write_text("\n".join(pins.values()))
    options = ["--no-compile", f"--constraint={constraints}"]
    # Build isolation would ignore the pins of the build tools.
    session.install(*options, "hatchling", "editables", *TEST_REQUIREMENTS, *requirements)
    session.install(*options, "--no-build-isolation", "--editable=.")


def make_test(session: nox.Session, *options: str) -> None:
    """Run `make test` with the session's pytest."""
    arguments = shlex.join([*options, *session.posargs])
    session.run("make", "test", f"BIN={session.bin}", f"PYTEST_ARGS={arguments}", external=True)


@nox.session(**interpreter("3.11"))
def pinned(session: nox.Session) -> None:
    """Test with the versions in constraints/dev.txt."""
    install(session, [])
    make_test(session)


@nox.session(**interpreter("3.13.5"))
def debian13(session: nox.Session) -> None:
    """Test with Debian 13's Python and libraries."""
    install(session, read_pins("debian13"))
    make_test(session)


@nox.session(**interpreter("3.15.1"))
def newest(session: nox.Session) -> None:
    """Test with the newest Python."""
    install(session, [])
    make_test(session)


# Not 3.11.0: conda-forge built that for a C library without O_PATH, prlimit and other essentials.
@nox.session(**interpreter("3.11"))
def lowest(session: nox.Session) -> None:
    """Test with the lowest versions that pyproject.toml allows."""
    install(session, read_pins("lowest") + lowest_pins(), *EXTRAS["patroni"], *EXTRAS["tooz"])
    # The quick suite has no tests of these two adapters.
    session.run("python", "-c", "import unisono.contrib.patroni, unisono.contrib.tooz")
    make_test(session)


@nox.session(default=False)
def listeners(session: nox.Session) -> None:
    """Test the listeners with Debian 13's libraries, on the Python that runs nox."""
    install(session, read_pins("debian13"))
    http = [f"tests/cli/test_{name}.py" for name in ("metrics_served", "metrics_server", "view")]
    make_test(session, "-n0", "-m", "not slow", "tests/system/listeners", *http)


@nox.session(venv_backend="none")
def workflow(session: nox.Session) -> None:
    """Check the forge's workflow with actionlint."""
    prefix = Path(sys.prefix, "nox", "actionlint-1.7.12")
    if not prefix.exists():
        session.run("micromamba", "create", "-qy", *CONDA_FORGE, "-p", prefix, "actionlint=1.7.12")
    # Name the files, because actionlint finds them by itself only in a git checkout.
    session.run(prefix / "bin" / "actionlint", *Path(".github/workflows").glob("*.yml"))
