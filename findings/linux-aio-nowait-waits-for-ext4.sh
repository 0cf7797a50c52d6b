#!/usr/bin/env bash
# Linux 7.3 on x86-64: io_submit(2) with RWF_NOWAIT puts its caller to sleep, although the write is aligned, uses
# O_DIRECT and overwrites allocated blocks. It does so while ext4 is frozen, as during a snapshot, and while a slow disk
# is committing ext4's journal, which the update of the file's modification time waits for.
#
# An event loop that writes its log with Linux AIO therefore stops with the disk. This examines the running kernel.
# Seen with a stall of 1 s: io_submit takes as long as the stall in both cases, and 3 ms at most without one.
set -euo pipefail
[ -n "${IS_UNSHARED:-}" ] || IS_UNSHARED=1 exec unshare --mount bash "$0"
folder=$(mktemp -d)
clean_up() {
  for each in disk data; do fsfreeze --unfreeze "$folder/$each" 2>/dev/null || true; done
  umount --lazy "$folder/data" "$folder/disk" || true
  rm -rf "$folder"
}
trap clean_up EXIT
# The data's file system lives in a file on another one, so freezing that one stalls its disk.
mkdir "$folder/disk" "$folder/data"
mkfs.ext4 -q -b 4096 "$folder/disk.img" 256M >/dev/null
mount -o loop "$folder/disk.img" "$folder/disk"
mkfs.ext4 -q -b 4096 "$folder/disk/data.img" 64M >/dev/null
mount -o loop "$folder/disk/data.img" "$folder/data"

python3 - "$folder" <<'END'
import ctypes, mmap, os, struct, subprocess, sys, time

IO_SETUP, IO_GETEVENTS, IO_SUBMIT, WRITE, BLOCK = 206, 208, 209, 1, 4096
os.chdir(sys.argv[1])
syscall = ctypes.CDLL(None).syscall
syscall.argtypes = [ctypes.c_long] * 6
context, event, block = ctypes.c_ulong(), (ctypes.c_long * 4)(), mmap.mmap(-1, BLOCK)
assert syscall(IO_SETUP, 1, ctypes.addressof(context), 0, 0, 0) == 0
log = os.open("data/log", os.O_WRONLY | os.O_CREAT | os.O_DIRECT)
os.pwrite(log, block, 0)
os.fsync(log)
address = ctypes.addressof(ctypes.c_char.from_buffer(block))
request = ctypes.c_char_p(struct.pack("12xIH2xIQQ24x", os.RWF_NOWAIT, WRITE, log, address, BLOCK))

def observe(what, should_wait):
    start = time.monotonic()
    assert syscall(IO_SUBMIT, context.value, 1, ctypes.addressof(request), 0, 0) == 1
    seconds = time.monotonic() - start
    assert syscall(IO_GETEVENTS, context.value, 1, 1, ctypes.addressof(event), 0) == 1
    print(f"{what}: io_submit took {seconds * 1000:.1f} ms, and the write returned {event[2]}")
    if (seconds > 0.5) != should_wait or event[2] != BLOCK:
        raise SystemExit("the behaviour has changed")

def freeze(path):
    subprocess.run(["fsfreeze", "--freeze", path], check=True)
    return subprocess.Popen(f"sleep 1.2; fsfreeze --unfreeze {path}", shell=True)

observe("healthy disk", False)
os.utime(log)  # puts the inode into the next commit
with freeze("disk"), subprocess.Popen(["sync", "data/log"]):
    time.sleep(0.2)
    observe("slow commit of the journal", True)
with freeze("data"):
    time.sleep(0.2)
    observe("frozen file system", True)
END
