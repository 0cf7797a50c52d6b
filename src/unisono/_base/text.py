"""Users' text on its way in from a file, and on its way out in an error or a suggested command."""

from reprlib import Repr


def decode_text(data: bytes) -> str:
    """Decode what a user has saved, without its byte order mark.

    Bytes that are not UTF-8 become surrogate escapes, so they are harmless in a comment, and a path
    keeps them.
    """
    return data.decode("utf-8-sig", "surrogateescape")


class _BriefRepr(Repr):
    def __init__(self) -> None:
        super().__init__()
        self.maxlevel, self.maxstring, self.maxother = 2, 200, 200

    def repr_int(self, x: int, level: int) -> str:
        return super().repr_int(x, level) if x.bit_length() < 1_000 else "a huge integer"

    def repr_instance(self, x: object, level: int) -> str:
        """Leave out the contents of records and other containers, whose `repr` has no limit."""
        has_parts = hasattr(type(x), "__match_args__") or hasattr(type(x), "__iter__")
        if has_parts and not (isinstance(x, str | bytes) or hasattr(x, "__origin__")):
            return f"{type(x).__name__}(...)"
        return super().repr_instance(x, level)


def show_value(value: object) -> str:
    """Return a short `repr` of a wrong argument, which may contain one object very many times.

    >>> print(show_value([[[1], 2], "a"]))
    [[[...], 2], 'a']
    """
    return _BriefRepr().repr(value)


def format_command(start: str, *words: object) -> str:
    """Return a command for a user to paste: `start` as it is, then each of `words` as one word.

    >>> print(format_command("mkdir -p", "/srv/cluster keys"))
    mkdir -p '/srv/cluster keys'
    """
    return " ".join([*start.split(), *(_quote(str(word)) for word in words)])


def _quote(word: str) -> str:
    import shlex  # it loads `re`, which the fence agent starts without

    if word.isprintable():
        return shlex.quote(word)
    # A terminal or a log would alter these characters, so the shell must rebuild them from escapes.
    return f"$'{''.join(map(_escape, word))}'"


def _escape(character: str) -> str:
    if character.isprintable() and character not in "\\'":
        return character
    is_byte = "\udc80" <= character <= "\udcff"
    data = character.encode(errors="surrogateescape" if is_byte else "surrogatepass")
    return "".join(f"\\{byte:03o}" for byte in data)
