"""Other products' servers, unpacked from Debian packages. Installing them would start services."""

import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

DOWNLOADS: Final = Path(sys.prefix) / "others"
REDIS_PACKAGES: Final = ("redis-server", "redis-tools", "libjemalloc2", "liblzf1", "libatomic1")


def unpack(program: str, *packages: str, directory: Path = DOWNLOADS) -> Path:
    """Return the path of a program below `directory`, and download its packages on first use."""
    pattern = f"usr/*bin/{program}"
    if not any(directory.glob(pattern)):
        print(f"fetching {', '.join(packages)} into {directory}", file=sys.stderr)
        directory.mkdir(parents=True, exist_ok=True)
        fetch = ["apt-get", "download", "-q", *packages]
        subprocess.run(fetch, cwd=directory, check=True, stdout=subprocess.DEVNULL)
        for archive in directory.glob("*.deb"):
            subprocess.run(["dpkg", "-x", archive, directory], check=True)
    return next(directory.glob(pattern))


def find_redis(directory: Path = DOWNLOADS) -> list[str]:
    """Return the command of the Redis on the PATH, or else of Debian's."""
    if shutil.which("redis-server"):
        return ["redis-server"]
    server = unpack("redis-server", *REDIS_PACKAGES, directory=directory)
    return ["env", f"LD_LIBRARY_PATH={directory}/usr/lib/x86_64-linux-gnu", str(server)]
