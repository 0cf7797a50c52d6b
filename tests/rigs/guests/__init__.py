"""The rig for booted QEMU guests, for tests that need a kernel, a watchdog or a shared disk.

`image` builds a disk from a Debian tree and `files`, and `qemu` runs two guests from it:

    lab = GuestPair(image.build(cache, "unisono", tree, packages), directory, logs)
    lab.power_on(*lab.guests)
    lab.one.run("systemctl start corosync")
    lab.wait_until("one has quorum", lambda: "Yes" in lab.one.run("corosync-quorumtool || :"))
    lab.close()

Booting takes minutes, so `GuestPair.restore` resumes a snapshot instead. A test that boots guests
needs the marks in `marks`. The fixtures are in tests/servers/guests/conftest.py.
"""
