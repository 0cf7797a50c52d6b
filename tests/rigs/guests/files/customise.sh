#!/bin/sh
# Turn a Debian tree into a guest. Runs in a chroot, where it is much faster than under emulation.
# The packages in /run/guest/install are installed.
set -eu
cd /run/guest
export DEBIAN_FRONTEND=noninteractive SYSTEMCTL_SKIP_SYSV=1

# Without package lists, apt starts quickly and can only use the files that it is given.
rm -rf /var/lib/apt/lists/*_* /var/cache/apt/*.bin
if [ -n "$(ls install)" ]; then
  apt-get install -y --no-install-recommends ./install/*.deb
fi

# Prepare pcsd for a slow machine. Not every pcs command accepts --request-timeout.
echo hacluster:hacluster | chpasswd
echo PCSD_WORKER_COUNT=1 >>/etc/default/pcsd
echo 'default_request_timeout = 600' >>/usr/lib/python3/dist-packages/pcs/settings.py
openssl req -quiet -x509 -newkey rsa:2048 -noenc -subj /CN=guest -days 3650 \
  -keyout /var/lib/pcsd/pcsd.key -out /var/lib/pcsd/pcsd.crt

python3 -m compileall -q /usr/lib/python3* /usr/share/fence
mktirfs -o /boot/guest.img -m no -M no --include-modules=virtio_pci,virtio_blk,crc32c_generic,ext4 "$(ls /usr/lib/modules)"

install -D control.sh /usr/local/lib/guest/control
install -D workload.py /usr/local/lib/guest/workload
install -D agent.sh /usr/lib/ocf/resource.d/guest/workload
install -m 644 guest.service /etc/systemd/system/

rm -f /etc/hostname /etc/resolv.conf
: >/etc/machine-id # if it were missing, the first boot would enable every unit
echo '/dev/vda / ext4 defaults 0 0' >/etc/fstab
printf '127.0.0.1 localhost\n192.0.2.1 one\n192.0.2.2 two\n' >/etc/hosts
printf '%s\n' virtio_net virtio_rng i6300esb >/etc/modules-load.d/guest.conf
mkdir -p /etc/systemd/journald.conf.d /etc/systemd/system.conf.d /etc/systemd/system/corosync.service.d /mnt/shared
printf '[Journal]\nStorage=volatile\nForwardToConsole=yes\nTTYPath=/dev/hvc0\n' >/etc/systemd/journald.conf.d/guest.conf
printf '[Manager]\nDefaultTimeoutStartSec=10min\n' >/etc/systemd/system.conf.d/guest.conf
printf '[Service]\nTimeoutStartSec=10min\n' >/etc/systemd/system/corosync.service.d/guest.conf

# Start nothing but the control service. Most of the masked units only cost time.
rm -rf /etc/systemd/system/*.wants /etc/systemd/system/*.requires /etc/rc?.d/S*
systemctl -q enable guest.service
systemctl -q mask timers.target getty.target ldconfig.service systemd-logind.service systemd-binfmt.service \
  systemd-udev-trigger.service systemd-hwdb-update.service systemd-journal-catalog-update.service \
  systemd-sysusers.service systemd-firstboot.service sys-kernel-debug.mount sys-kernel-tracing.mount \
  sys-fs-fuse-connections.mount dev-hugepages.mount modprobe@drm.service modprobe@efi_pstore.service
mkdir -p /etc/systemd/system-generators
for generator in /usr/lib/systemd/system-generators/*; do
  ln -sf /dev/null "/etc/systemd/system-generators/${generator##*/}"
done

# Debian 13's dlm_stonith loads the library of Pacemaker 2. Without it, DLM never learns that fencing succeeded.
cd /usr/lib/x86_64-linux-gnu
[ -e libstonithd.so.26 ] || ln -s libstonithd.so.56 libstonithd.so.26
