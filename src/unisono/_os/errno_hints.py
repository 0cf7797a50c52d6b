"""Suggested remedies for common file system errors."""

import errno
from typing import Final

from unisono._os.trusted_path import UntrustedPath

_REMEDIES: Final = {
    errno.ENOENT: "create its directory",
    errno.ENOTDIR: "create its directory",
    errno.ENOSPC: "free up space on its file system",
    errno.EDQUOT: "free up space on its file system",
    errno.EROFS: "make its file system writable",
    errno.EACCES: "grant the daemon's user write access",
    errno.EPERM: "grant the daemon's user write access",
}


def errno_hint(error: OSError) -> str:
    """Return the error's description, followed by a remedy if one is known."""
    remedy = _REMEDIES.get(error.errno or 0)
    text = error.strerror or str(error)
    return f"{text}; {remedy}" if remedy and not isinstance(error, UntrustedPath) else text
