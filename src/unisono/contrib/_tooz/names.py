"""The mapping between tooz's IDs and the keys of the dict.

IDs are percent-encoded, so no two share a key and none is in the prefix of another.
"""

from urllib.parse import quote, unquote_to_bytes


def to_bytes(name: str | bytes) -> bytes:
    """Return an ID as bytes. tooz's callers pass strings as well."""
    return name.encode() if isinstance(name, str) else name


def key_of(kind: str, *ids: str | bytes) -> str:
    """Return the key for a kind of record. If the last ID is empty, this is a prefix."""
    return "/".join([kind, *(quote(each, safe="") for each in ids)])


def last_id(key: str) -> bytes:
    """Return the last of the IDs that were passed to `key_of`."""
    return unquote_to_bytes(key.rpartition("/")[2])
