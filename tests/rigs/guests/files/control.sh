#!/bin/bash
# Run the scripts that arrive on a virtio port, and reply with "STATUS OUTPUT". Each message ends with a null byte.
ports=(/dev/vport*p1)
exec 3<>"${ports[0]}"
printf '0 booted\0' >&3
while IFS= read -r -d '' script <&3; do
  (
    set -e
    eval "$script"
  ) </dev/null >/run/control.out 2>&1 3>&-
  printf '%s %s\0' $? "$(</run/control.out)" >&3
done
