#!/usr/bin/env bash
# The part of sandbox.py that must outlive a killed test, or run between fork and exec.
#
#   sandbox.sh hold  DIRECTORY USR       keep a sandbox until stdin is closed, then remove it and DIRECTORY
#   sandbox.sh enter PID CWD COMMAND...  run a command in the sandbox whose init is PID
set -euo pipefail

controllers=(blkio cpu cpuacct cpuset devices freezer memory pids systemd)
groups=()

cgroup_of() { # cgroup_of PID CONTROLLER
  local path
  path=$(sed -En "s/^[0-9]+:(name=)?$2://p" "/proc/$1/cgroup")
  echo "/sys/fs/cgroup/$2$path"
}

remove() {
  # A cgroup stays busy for a moment after its last process has died.
  for group in "${groups[@]}"; do
    for _ in {1..100}; do
      if find "$group" -depth -type d -delete 2>/dev/null; then break; fi
      sleep 0.1
    done
    if [ -e "$group" ]; then echo "cannot remove $group" >&2 && status=1; fi
  done
  rm -rf --one-file-system "$directory"
  exit "$status"
}

hold() {
  directory=$1
  trap 'status=$?; remove' EXIT
  # The new cgroups are below the caller's, whose limits therefore still apply.
  for controller in "${controllers[@]}"; do
    parent=$(cgroup_of $$ "$controller")
    group=$parent/${directory##*/}
    mkdir "$group"
    groups+=("$group")
    case $controller in
      cpu) echo 4096 >"$group/cpu.shares" ;; # a whole cluster would otherwise weigh as much as one process
      cpuset)
        cat "$parent/cpuset.cpus" >"$group/cpuset.cpus"
        cat "$parent/cpuset.mems" >"$group/cpuset.mems"
        echo 1 >"$group/cgroup.clone_children"
        ;;
    esac
  done
  (
    for group in "${groups[@]}"; do echo "$BASHPID" >"$group/cgroup.procs"; done
    exec unshare --cgroup --ipc --mount --net --pid --uts --kill-child bash "$0" init "$@"
  )
}

init() {
  local directory=$1 usr=$2 outer_pid
  read -r outer_pid _ </proc/self/stat # /proc is still the host's
  mount -t proc proc /proc
  mount -t overlay -o "lowerdir=$usr:/usr" overlay /usr
  mkdir "$directory/etc" "$directory/etc.work"
  mount -t overlay -o "lowerdir=/etc,upperdir=$directory/etc,workdir=$directory/etc.work" overlay /etc
  for path in /run /var/lib /var/log /sys/fs/cgroup; do mount -t tmpfs -o mode=755 tmpfs "$path"; done
  for controller in "${controllers[@]}"; do
    mkdir "/sys/fs/cgroup/$controller"
    mount -t cgroup -o "${controller/systemd/none,name=systemd}" cgroup "/sys/fs/cgroup/$controller"
  done

  # These have no namespace. Show dockerd and the kubelet the values that they want, or they would change the host's.
  for setting in kernel/keys/root_maxbytes=25000000 kernel/keys/root_maxkeys=1000000 kernel/panic=10 \
    kernel/panic_on_oops=1 vm/overcommit_memory=1 vm/panic_on_oom=0; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
  done

  ip link set lo up
  echo 1 >/proc/sys/net/ipv4/ip_forward
  rm -f /etc/resolv.conf
  echo 'nameserver 127.0.0.1' >/etc/resolv.conf
  echo "$outer_pid"
  exec tini -- cat # when init exits, the kernel kills everything else
}

enter() {
  for controller in "${controllers[@]}"; do echo $$ >"$(cgroup_of "$1" "$controller")/cgroup.procs"; done
  exec nsenter --target "$1" --cgroup --ipc --mount --net --pid --uts env --chdir "${@:2}"
}

"$@"
