"""Progress bars and confirmation prompts."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from unisono._base.errors import UsageError
from unisono._os.command import printable


@contextmanager
def progress_bar(label: str) -> Iterator[Callable[[int, int], None] | None]:
    """Yield a `progress(done, total)` callback, or None if standard error is not a terminal."""
    if not sys.stderr.isatty():
        yield None
        return
    from rich.console import Console
    from rich.progress import Progress

    with Progress(console=Console(stderr=True), transient=True, redirect_stdout=False) as bar:
        task = bar.add_task(label, total=None)
        yield lambda done, total: bar.update(task, completed=done, total=total or None)


def confirm(warning: str, *, is_confirmed: bool) -> None:
    """Print a warning and, unless `is_confirmed`, prompt. Raises UsageError without consent."""
    print(printable(warning), file=sys.stderr)
    if is_confirmed:
        return
    if not sys.stdin.isatty():
        raise UsageError("not confirmed: standard input is not a terminal; use --yes to confirm")
    print("Type yes to continue: ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip() != "yes":
        raise UsageError('not confirmed: the answer was not "yes"')
