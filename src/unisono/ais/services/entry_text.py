"""The text form of policy entries, such as `open,read gid=staff` or `not uid=guest`.

An unknown user or group name is an error: the entry would match no client today, but could match an
unintended one later. The parsing functions raise `ValueError`.
"""

from typing import Any, Final, Protocol

from unisono.ais.wire.identity import ALL_RIGHTS, ANY, Entry, Right

_NUMBERS: Final = ("uid", "gid", "realm", "node")
_TEXTS: Final = ("user", "group", "label")
_FLAGS: Final = {"owner": "is_owner", "same": "is_same", "everybody": "everybody"}
CONDITIONS: Final = (
    "uid=USER, gid=GROUP, user=NAME, group=NAME, node=ID, realm=N, label=TEXT (all given "
    "conditions must hold), owner, same or everybody, optionally preceded by `not`"
)


class Accounts(Protocol):
    """The user and group database of the local host."""

    def user(self, name: str) -> int | None:
        """Return the user's ID, or None if the name is unknown."""

    def group(self, name: str) -> int | None:
        """Return the group's ID, or None if the name is unknown."""


def read_entry(text: str, accounts: Accounts) -> Entry:
    """Parse an entry that consists of permissions followed by conditions."""
    rights, _, conditions = text.strip().partition(" ")
    granted = 0
    for name in rights.split(","):
        if name == "all":
            granted = ALL_RIGHTS
        elif name.upper() in Right.__members__ and name.islower():
            granted |= Right[name.upper()]
        else:
            known = ", ".join(right.name.lower() for right in Right)
            raise ValueError(f"unknown permission {name!r}; allowed: all, {known}")
    return read_conditions(conditions, accounts)._replace(rights=granted)


def read_conditions(text: str, accounts: Accounts) -> Entry:
    """Parse the conditions of an entry."""
    words = text.split()
    denies = words[:1] == ["not"]
    fields: dict[str, Any] = {}
    for word in words[denies:]:
        name, equals, value = word.partition("=")
        if not equals and name in _FLAGS:
            fields[_FLAGS[name]] = True
        elif name in _NUMBERS and value:
            fields[name] = _number(name, value, accounts)
        elif name in _TEXTS and value:
            fields[name] = value.encode(errors="surrogateescape")
        else:
            raise ValueError(f"invalid condition {word}; allowed: {CONDITIONS}")
    if not fields:
        raise ValueError(f"the entry has no condition; allowed: {CONDITIONS}")
    return Entry(0, denies=denies, **fields)


def _number(name: str, value: str, accounts: Accounts) -> int:
    if value.isascii() and value.isdecimal() and len(value) <= 10:
        return int(value)
    resolved = None
    if name in ("uid", "gid"):
        resolved = accounts.user(value) if name == "uid" else accounts.group(value)
    if resolved is None:
        noun = {"uid": "user", "gid": "group"}.get(name, "number")
        raise ValueError(f"unknown {noun} {value}")
    return resolved


def write_entry(entry: Entry) -> str:
    """Format an entry in the syntax of `read_entry`, with numeric IDs."""
    granted = [right.name.lower() for right in Right if entry.rights & right]
    rights = "all" if entry.rights == ALL_RIGHTS else ",".join(granted) or "nothing"
    words = ["not"] if entry.denies else []
    words += [f"{name}={getattr(entry, name)}" for name in _NUMBERS if getattr(entry, name) != ANY]
    for name in _TEXTS:
        if value := getattr(entry, name):
            words.append(f"{name}={value.decode(errors='surrogateescape')}")
    words += [word for word, name in _FLAGS.items() if getattr(entry, name)]
    return " ".join((rights, *words))
