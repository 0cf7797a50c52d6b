"""Escaping of untrusted text, such as group names and messages, for output to a terminal."""


def printable(text: str) -> str:
    """Return `text` with non-printable characters replaced by backslash escapes."""
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)
