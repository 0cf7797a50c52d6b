"""Commands: numbers as arguments, and one exit status for everything that ends a command.

Invariants:  wrong use, Ctrl-C, a full disk and a closed pipe end in a line or in silence, never in
             a traceback.
"""

import argparse
import io
import os
import sys
from collections.abc import Callable
from typing import Final, TypeVar

EXIT_FAILED: Final = 1
EXIT_INTERRUPTED: Final = 130
EXIT_PIPE_CLOSED: Final = 141
"""What a shell reports for SIGPIPE: nobody reads any more, which is no error of ours."""
Number = TypeVar("Number", int, float)


def between(low: Number, high: Number, kind: type[Number]) -> Callable[[str], Number]:
    """An argument's type: a number from `low` to `high`."""

    def read(text: str) -> Number:
        try:
            value = kind(text)
            if low <= value <= high:
                return value
        except ValueError:
            pass
        raise argparse.ArgumentTypeError(f"found {text}; allowed: {low} to {high}")

    return read


def finish(name: str, run: Callable[[], int]) -> int:
    """Run the command `name`; its exit status, whatever ends it."""
    if isinstance(sys.stdout, io.TextIOWrapper):  # what others sent may be more than it can show
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        status = run()
        if sys.stdout is not None:  # closed by whoever started us
            sys.stdout.flush()
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    except BrokenPipeError:
        _drop_output()
        return EXIT_PIPE_CLOSED
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        if not where:  # it was the output
            _drop_output()
        sys.stderr.write(f"{name}: {where}{error.strerror or error}\n")
        return EXIT_FAILED
    return status


def _drop_output() -> None:
    """Python would complain once more when it flushes at its end."""
    if sys.stdout is not None:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
