"""Argument parsing and exit handling shared by the command-line programs.

Bad arguments, Ctrl-C, a full disk and a closed pipe produce at most a one-line message, never a
traceback.
"""

import argparse
import io
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar

EXIT_FAILED: Final = 1
EXIT_INTERRUPTED: Final = 130
EXIT_PIPE_CLOSED: Final = 141
"""The exit status that a shell reports for a process killed by SIGPIPE."""
Number = TypeVar("Number", int, float)


def between(low: Number, high: Number, number_type: type[Number]) -> Callable[[str], Number]:
    """Return an argparse `type` that accepts numbers from `low` to `high`, inclusive."""

    def read(text: str) -> Number:
        try:
            value = number_type(text)
            if low <= value <= high:
                return value
        except ValueError:
            pass
        raise argparse.ArgumentTypeError(f"expected a number from {low} to {high}, got {text!r}")

    return read


def run_command(name: str, run: Callable[[], int]) -> int:
    """Call `run` and return its exit status, converting interrupts and I/O errors to a status."""
    # Remote text may contain characters that the terminal's encoding lacks.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        status = run()
        if sys.stdout is not None:  # None if the program was started with stdout closed
            sys.stdout.flush()
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    except BrokenPipeError:
        _discard_output()
        return EXIT_PIPE_CLOSED
    except OSError as error:
        prefix = f"{error.filename}: " if error.filename else ""
        if not prefix:  # without a file name, the error came from stdout
            _discard_output()
        sys.stderr.write(f"{name}: {prefix}{error.strerror or error}\n")
        return EXIT_FAILED
    return status


def _discard_output() -> None:
    """Redirect stdout to /dev/null, so that the final flush at exit does not fail again."""
    if sys.stdout is not None:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def find_program(name: str) -> str | None:
    """Find a program next to the current interpreter or on PATH. Return None if it is missing."""
    import shutil  # slow to import: it loads all compression modules

    sibling = Path(sys.executable).parent / name
    return str(sibling) if sibling.exists() else shutil.which(name)
