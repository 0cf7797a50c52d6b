"""Entries of policies as people write them: `open,read gid=staff`, `not uid=guest`, `everybody`.

Interface:   `read_entry` with rights in front, `read_who` without; both raise ValueError with text.
             `write_entry` is the reverse, with numbers instead of names.
Invariants:  a name of a user or group that does not exist is an error: it would match nobody today,
             and perhaps somebody tomorrow.
"""

from typing import Any, Final, Protocol

from unisono.ais._wire.identity import ALL_RIGHTS, ANY, Entry, Right

_NUMBERS: Final = ("uid", "gid", "realm", "node")
_TEXTS: Final = ("user", "group", "label")
_FLAGS: Final = {"owner": "is_owner", "same": "is_same", "everybody": "everybody"}
WHO: Final = (
    "uid=USER, gid=GROUP, user=NAME, group=NAME, node=ID, realm=N, label=TEXT (several of them: "
    "all must be true), owner, same or everybody, perhaps with `not` in front"
)


class Accounts(Protocol):
    """Users and groups of this host."""

    def user(self, name: str) -> int | None:
        """Number of a user, None when there is none of that name."""

    def group(self, name: str) -> int | None:
        """The same of a group."""


def read_entry(text: str, accounts: Accounts) -> Entry:
    """Rights and who has them."""
    rights, _, who = text.strip().partition(" ")
    granted = 0
    for name in rights.split(","):
        if name == "all":
            granted = ALL_RIGHTS
        elif name.upper() in Right.__members__ and name.islower():
            granted |= Right[name.upper()]
        else:
            known = ", ".join(right.name.lower() for right in Right)
            raise ValueError(f"{name or 'nothing'} is no right; allowed: all, {known}")
    return read_who(who, accounts)._replace(rights=granted)


def read_who(text: str, accounts: Accounts) -> Entry:
    """Whom an entry is about."""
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
            raise ValueError(f"{word} says nothing about a program; allowed: {WHO}")
    if not fields:
        raise ValueError(f"nobody is named; allowed: {WHO}")
    return Entry(0, denies=denies, **fields)


def _number(name: str, value: str, accounts: Accounts) -> int:
    if value.isascii() and value.isdecimal() and len(value) <= 10:
        return int(value)
    found = None
    if name in ("uid", "gid"):
        found = accounts.user(value) if name == "uid" else accounts.group(value)
    if found is None:
        what = {"uid": "user", "gid": "group"}.get(name, "number")
        raise ValueError(f"{value}: there is no such {what}")
    return found


def write_entry(entry: Entry) -> str:
    """The entry as `read_entry` takes it."""
    granted = [right.name.lower() for right in Right if entry.rights & right]
    rights = "all" if entry.rights == ALL_RIGHTS else ",".join(granted) or "nothing"
    words = ["not"] if entry.denies else []
    words += [f"{name}={getattr(entry, name)}" for name in _NUMBERS if getattr(entry, name) != ANY]
    for name in _TEXTS:
        if value := getattr(entry, name):
            words.append(f"{name}={value.decode(errors='surrogateescape')}")
    words += [word for word, name in _FLAGS.items() if getattr(entry, name)]
    return " ".join((rights, *words))
