"""Users' text on its way in from a file, and on its way out in a suggested command."""


def decode_text(data: bytes) -> str:
    """Decode what a user has saved, without its byte order mark.

    Bytes that are not UTF-8 become surrogate escapes, so they are harmless in a comment, and a path
    keeps them.
    """
    return data.decode("utf-8-sig", "surrogateescape")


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
