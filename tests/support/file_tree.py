"""A record of a directory, with which a test shows that nothing in it has changed."""

from pathlib import Path


def read_tree(directory: Path) -> dict[str, bytes | None]:
    """Return every path below `directory`, with its contents if it is a regular file."""
    return {
        str(path.relative_to(directory)): path.read_bytes() if path.is_file() else None
        for path in directory.rglob("*")
    }
