"""The patterns of Redis's KEYS command. Those of `fnmatch` lack escapes and negate differently."""

import re
from typing import Final

_SPECIAL: Final = re.compile(r"[*?[\\]")
_TOKEN: Final = re.compile(r"\[(\^?)((?:\\.|[^]])*)]?|\\?(.)", re.DOTALL)
_CLASS_ITEM: Final = re.compile(r"\\(.)|(.)(?:-(.))?", re.DOTALL)
_WILDCARDS: Final = {"*": ".*", "?": "."}


def escape(text: str) -> str:
    """Return a pattern that matches only `text`."""
    return _SPECIAL.sub(r"\\\g<0>", text)


def find_prefix(pattern: str) -> str:
    """Return a prefix of all strings that match."""
    return _SPECIAL.split(pattern, maxsplit=1)[0]


def compile_pattern(pattern: str) -> re.Pattern[str]:
    """Return the equivalent regular expression."""
    return re.compile(_TOKEN.sub(_translate, pattern), re.DOTALL)


def _translate(token: re.Match[str]) -> str:
    negation, items, character = token.groups()
    if character:
        return _WILDCARDS.get(token[0]) or re.escape(character)
    ends = [sorted(filter(None, item)) for item in _CLASS_ITEM.findall(items)]
    if not ends:
        return "." if negation else "(?!)"
    return f"[{negation}{''.join('-'.join(map(re.escape, each)) for each in ends)}]"
