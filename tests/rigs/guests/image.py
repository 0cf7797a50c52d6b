"""Build the guests' disk images from a Debian 13 tree, and cache them."""

import hashlib
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tests.rigs import debian

FILES: Final = Path(__file__).parent / "files"
PACKAGES: Final = (
    *debian.CLUSTER, "fence-agents-sbd", "gfs2-utils", "kmod", "linux-image-amd64", "psmisc",
    "lvm2-lockd", "ocfs2-tools", "resource-agents", "tiny-initramfs", "udev",
    "libvirt-clients", "libvirt-daemon-system", "python3-libvirt", "qemu-system-x86",
)  # fmt: skip
_ASSEMBLE: Final = """
ip link set lo up # unisono-corosync checks Debian's example file, whose node is 127.0.0.1
mkdir upper work merged
mount -t overlay -o "lowerdir=$1,upperdir=upper,workdir=work" guest merged
mount -t proc proc merged/proc
mount -t tmpfs guest merged/run
cp -r files merged/run/guest
env -i PATH=/usr/sbin:/usr/bin LANG=C.UTF-8 chroot merged sh /run/guest/customise.sh
umount merged/proc merged/run
cp merged/boot/vmlinuz-* image/kernel
cp merged/boot/guest.img image/initrd
mke2fs -q -t ext4 -d merged image/disk 3G
"""


def build(cache: Path, name: str, tree: Path, packages: Sequence[Path] = ()) -> Path:
    """Return a directory with `kernel`, `initrd` and `disk`: `tree` with `packages` installed.

    The tree is not modified. An outdated image of the same name is deleted.
    """
    files = sorted(path for path in FILES.iterdir() if path.is_file())
    inputs = [tree / "var/lib/dpkg/status", Path(__file__), *files, *packages]
    digest = hashlib.sha256(b"\0".join(path.read_bytes() for path in inputs)).hexdigest()
    image = cache / f"image-{name}-{digest[:12]}"
    if image.exists():
        return image
    for outdated in cache.glob(f"image-{name}-*"):
        shutil.rmtree(outdated)
    cache.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=cache) as scratch:
        shutil.copytree(FILES, f"{scratch}/files")
        for directory in ("files/install", "image"):
            Path(scratch, directory).mkdir()
        for package in packages:
            shutil.copy(package, f"{scratch}/files/install")
        isolated = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child"]
        subprocess.run([*isolated, "sh", "-ec", _ASSEMBLE, "sh", tree], check=True, cwd=scratch)
        Path(scratch, "image").rename(image)
    return image
