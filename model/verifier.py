"""Compile the model with spin and gcc, run it, and interpret its output."""

import re
import shutil
import subprocess
from pathlib import Path
from typing import Final, NamedTuple

from model.catalogue import Check

SOURCE: Final = Path(__file__).parent
MEMORY_MEGABYTES_MAX: Final = 3500


class VerifierError(Exception):
    """The verifier could not be built, or its search ended without a verdict."""


class Result(NamedTuple):
    """The outcome of a check."""

    verdict: str
    states: int
    transitions: int
    seconds: float
    trace: str
    """The steps that lead to the failed assertion, if there is one."""


def find_missing_tools() -> list[str]:
    """Return the names of the required programs that are not installed."""
    return [tool for tool in ("spin", "gcc") if not shutil.which(tool)]


def read_constants() -> dict[str, int]:
    """Return the numbers of the rules and events that the models define."""
    names = "parameters", "normal_case", "read_lease", "sessions", "pair", "ownership"
    text = "".join((SOURCE / f"{name}.pml").read_text() for name in names)
    return {name: int(value) for name, value in re.findall(r"(?m)^#define (\w+) +(\d+)$", text)}


class Verifier:
    """The compiled models. They store every state in full, so a complete search is exhaustive."""

    def __init__(self, directory: Path) -> None:
        """Prepare to build in `directory`. Raises VerifierError if a tool is missing."""
        if missing := find_missing_tools():
            raise VerifierError(f"{' and '.join(missing)} not found: run `make setup` as root")
        self._directory = directory
        self._constants = read_constants()
        for source in SOURCE.glob("*.pml"):
            shutil.copy(source, directory)

    def _build(self, model: str) -> None:
        self._execute(["spin", "-a", f"{model}.pml"])
        options = ["-DSAFETY", "-DNOREDUCE", "-DNOBOUNDCHECK", f"-DMEMLIM={MEMORY_MEGABYTES_MAX}"]
        self._execute(["gcc", "-O2", *options, "-o", model, "pan.c"])

    def run(self, check: Check) -> Result:
        """Search until an assertion fails or no state is left.

        Raises:
            VerifierError: If the build fails, or a limit such as memory cuts the search short.
        """
        program = self._directory / check.model
        if not program.exists():
            self._build(check.model)
        parameters = check.bounds._asdict() | {
            "removed": sum(1 << self._constants[rule] for rule in check.removed),
            "goal": self._constants[check.goal] if check.goal else 0,
        }
        environment = {
            name: value if isinstance(value, str) else str(int(value))
            for name, value in parameters.items()
        }
        output = self._execute([program, "-n", "-w24" if check.is_large else "-w20"], environment)
        verdict, trace = read_verdict(output), ""
        if verdict != "safe":
            replay = self._execute([program, "-r", "-S"], environment)
            trace = replay.partition("spin: trail ends")[0]
        return Result(
            verdict,
            int(_read_number(r"(\S+) states, stored", output)),
            int(_read_number(r"(\S+) transitions", output)),
            _read_number(r"elapsed time (\S+) seconds", output),
            trace,
        )

    def _execute(self, command: list[str | Path], environment: dict[str, str] | None = None) -> str:
        process = subprocess.run(
            command,
            cwd=self._directory,
            env=environment,
            capture_output=True,
            text=True,
            check=False,
        )
        if process.returncode:
            raise VerifierError(f"{command[0]} failed:\n{process.stdout}{process.stderr}")
        return process.stdout


def read_verdict(output: str) -> str:
    """Return the verdict in the verifier's output. Raises VerifierError if there is none."""
    if failure := re.search(r"assertion violated (.*)", output):
        return "reached" if "GOAL" in failure[1] else "violated"
    if "errors: 0" in output and not re.search("not completed|depth too small", output):
        return "safe"
    raise VerifierError(f"the search ended without a verdict:\n{output}")


def _read_number(pattern: str, output: str) -> float:
    if match := re.search(pattern, output):
        return float(match[1])
    raise VerifierError(f"the verifier's output does not match {pattern!r}:\n{output}")
