"""Text from elsewhere on a terminal: group names, messages, and whatever else others choose."""


def printable(text: str) -> str:
    """The text, with escapes for what could control a terminal."""
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)
