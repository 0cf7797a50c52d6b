"""Collection of configuration errors and warnings, so that they can be reported together.

Each message is a single line, typically `file:line: section.key: found X; allowed: Y`.
"""

from typing import NoReturn

from unisono._base.config.grammar import Location
from unisono._base.errors import ConfigError
from unisono._base.limits import CONFIG_ERRORS_MAX, CONFIG_WARNINGS_MAX


class ConfigErrors(ConfigError):
    """The configuration is invalid.

    Attributes:
        errors: One message per error. There is at least one.
        is_temporary: True if all errors may go away without editing the file, because they concern
            an address or host name that is not available yet.
        is_host_unlisted: True if the only error is that this host is not in the nodelist.
    """

    def __init__(
        self, errors: list[str], *, is_temporary: bool = False, is_host_unlisted: bool = False
    ) -> None:
        super().__init__("\n".join(errors))
        self.errors = errors
        self.is_temporary = is_temporary
        self.is_host_unlisted = is_host_unlisted


class Diagnostics:
    """A collector for the errors and warnings about one configuration file."""

    __slots__ = (
        "_warnings",
        "_omitted_warnings",
        "_temporary_errors",
        "errors",
        "file",
        "is_host_unlisted",
    )

    def __init__(self, file: str) -> None:
        self.file = file
        self.errors: list[str] = []
        self.is_host_unlisted = False
        """Whether one of the errors is that this host is not in the nodelist."""
        self._warnings: list[str] = []
        self._omitted_warnings = 0
        self._temporary_errors = 0
        """The number of errors that may go away without editing the file."""

    @property
    def warnings(self) -> list[str]:
        """The first CONFIG_WARNINGS_MAX warnings, followed by a count of any that were omitted."""
        summary = (
            [f"{self.file}: {self._omitted_warnings} more warnings are not shown"]
            if self._omitted_warnings
            else []
        )
        return self._warnings + summary

    @property
    def is_full(self) -> bool:
        """Whether the warning limit is reached, so that callers can skip expensive formatting."""
        return len(self._warnings) >= CONFIG_WARNINGS_MAX

    def error(
        self, location: Location | None, subject: str, reason: str, *, is_temporary: bool = False
    ) -> None:
        """Record an error.

        Args:
            location: The offending line, or None if the error concerns the whole file.
            subject: The offending `section.key` or section.
            reason: A description of the problem.
            is_temporary: True if the cause is the state of the host, which may still be booting.
        """
        self.errors.append(f"{location or self.file}: {subject}: {reason}")
        self._temporary_errors += is_temporary

    def warning(self, location: Location | None, subject: str, reason: str) -> None:
        """Record a warning about `subject`, at `location` or for the whole file."""
        self.add_warning_line(f"{location or self.file}: {subject}: {reason}")

    def add_warning_line(self, line: str) -> None:
        """Record a preformatted warning, or only count it if the limit is reached."""
        if self.is_full:
            self._omitted_warnings += 1
        else:
            self._warnings.append(line)

    def raise_errors(self) -> NoReturn:
        """Raise ConfigErrors with the first CONFIG_ERRORS_MAX errors and a count of the rest."""
        omitted = len(self.errors) - CONFIG_ERRORS_MAX
        lines = self.errors[:CONFIG_ERRORS_MAX]
        if omitted > 0:
            lines.append(f"{self.file}: {omitted} more errors are not shown")
        raise ConfigErrors(
            lines,
            is_temporary=self._temporary_errors == len(self.errors) > 0,
            is_host_unlisted=self.is_host_unlisted and len(self.errors) == 1,
        )
