"""Diagnostics: what is wrong with a configuration, collected so that all of it is told at once.

Invariants:  each text is one line: `file:line: section.key: found X; allowed Y`.
"""

from typing import NoReturn

from unisono._base.config.grammar import Place
from unisono._base.errors import ConfigError
from unisono._base.limits import CONFIG_ERRORS_MAX, CONFIG_WARNINGS_MAX


class ConfigErrors(ConfigError):
    """The configuration is refused; `errors` holds one line for each fault, at least one.

    `is_temporary`: nothing is wrong with the file; an address or a name is not there yet.
    """

    def __init__(self, errors: list[str], *, is_temporary: bool = False) -> None:
        super().__init__("\n".join(errors))
        self.errors = errors
        self.is_temporary = is_temporary


class Diagnostics:
    """Collects errors and warnings about the configuration file `file`."""

    __slots__ = ("_kept", "_more", "_temporary", "errors", "file")

    def __init__(self, file: str) -> None:
        self.file = file
        self.errors: list[str] = []
        self._kept: list[str] = []
        self._more = 0
        self._temporary = 0
        """Errors that may be gone at the next reading of the same file."""

    @property
    def warnings(self) -> list[str]:
        """Up to CONFIG_WARNINGS_MAX lines, and one that counts the rest."""
        rest = [f"{self.file}: {self._more} more warnings are not shown"] if self._more else []
        return self._kept + rest

    @property
    def is_full(self) -> bool:
        """Whether another warning would not be shown: its text need not be made."""
        return len(self._kept) >= CONFIG_WARNINGS_MAX

    def error(
        self, place: Place | None, what: str, reason: str, *, is_temporary: bool = False
    ) -> None:
        """Note a fault of `what` (`section.key`), at `place` or in the file as a whole.

        `is_temporary`: the host is at fault, and may mend itself: it boots, say.
        """
        self.errors.append(f"{place or self.file}: {what}: {reason}")
        self._temporary += is_temporary

    def warning(self, place: Place | None, what: str, reason: str) -> None:
        """Note something that is accepted but that somebody should know."""
        self.note(f"{place or self.file}: {what}: {reason}")

    def note(self, line: str) -> None:
        """Keep a whole line of warning while there is space; count it otherwise."""
        if self.is_full:
            self._more += 1
        else:
            self._kept.append(line)

    def refuse(self) -> NoReturn:
        """Raise ConfigErrors with what was collected, up to CONFIG_ERRORS_MAX lines."""
        more = len(self.errors) - CONFIG_ERRORS_MAX
        lines = self.errors[:CONFIG_ERRORS_MAX]
        if more > 0:
            lines.append(f"{self.file}: {more} more errors are not shown")
        raise ConfigErrors(lines, is_temporary=self._temporary == len(self.errors) > 0)
