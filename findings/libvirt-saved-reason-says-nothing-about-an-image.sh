#!/usr/bin/env bash
# libvirt 9.0.0 (Debian 12): the reason "saved" of a shut-off domain does not tell whether it can be resumed.
#
# The reason stays after the image has been removed. It is lost when libvirtd restarts, although the image is still
# there. A program that must know whether a VM can continue with its memory cannot rely on it in either direction.
cd "$(dirname "$0")"
. ./libvirt.sh

quietly start vm --paused
quietly managedsave vm
quietly managedsave-remove vm
expect 'after its image was removed' "$(state)" 'shut off (saved)'

quietly start vm --paused
quietly save vm "$folder/image"
restart_libvirtd
expect 'saved to a file, after a restart of libvirtd' "$(state)" 'shut off (unknown)'
quietly restore "$folder/image"
expect 'active domains after restoring that file' "$(on 1 virsh -q list --name)" 'vm'
