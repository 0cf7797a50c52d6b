#!/usr/bin/env bash
# Set-up on a bare Debian 12, as root or not; fast when there is nothing left to do.
#
#   setup.sh run     VENV  a virtual environment with the package: enough for the daemon and the demo
#   setup.sh dev     VENV  the same with all development tools, at the versions of constraints/dev.txt
#   setup.sh daemons       Debian packages for tests beside Corosync, Pacemaker and fence_virt, and for benchmarks
#   setup.sh libvirt VENV  libvirt's library for Python, which is built with some of these packages
#   setup.sh browser       Debian's Chromium, for the tests of the simulator's page
#
# $PYTHON chooses an interpreter; the default is Debian's own. Debian packages are installed by root
# only, after saying how many and how large; no service of theirs is started or left enabled.
set -euo pipefail
cd "$(dirname "$0")/.."

daemons=(pacemaker pacemaker-cli-utils pcs crmsh corosync corosync-notifyd corosync-qdevice corosync-qnetd
  libcfg-dev libcpg-dev libsam-dev libqb-dev libqb-tools gcc libc6-dev tcpdump iproute2 nftables procps util-linux
  fence-virt fence-virtd libvirt-clients libvirt-daemon libvirt-daemon-driver-qemu libvirt-dev pkg-config
  python3-dev python3.11-doc qemu-system-x86)

say() { printf 'setup: %s\n' "$*" >&2; }
is_root() { [ "$(id -u)" -eq 0 ]; }

# -- Debian packages -----------------------------------------------------------------------------

missing() { # those of the packages that are not installed
  local package
  for package in "$@"; do
    dpkg-query -W -f '${Status}\n' "$package" 2>/dev/null | grep -q '^install ok installed$' ||
      printf '%s\n' "$package"
  done
}

# Debian starts a service when its package is installed, unless this file says no.
policy=/usr/sbin/policy-rc.d
mark='# made by tools/setup.sh of unisono, for as long as it installs'
forbid_starts() {
  # One of ours is left of a run that was killed: it must not become what is put back.
  if { [ -e "$policy" ] || [ -L "$policy" ]; } && ! grep -qsF "$mark" "$policy"; then
    mv "$policy" "$policy.before-unisono"
  fi
  trap allow_starts EXIT
  printf '#!/bin/sh\n%s\nexit 101\n' "$mark" >"$policy"
  chmod 755 "$policy"
}
allow_starts() {
  rm -f "$policy"
  if [ -e "$policy.before-unisono" ] || [ -L "$policy.before-unisono" ]; then
    mv "$policy.before-unisono" "$policy"
  fi
}

installed() { dpkg-query -W -f '${db:Status-Abbrev} ${Package}\n' | sed -n 's/^ii *//p' | sort -u; }

disable_services() { # of these packages: they are for the tests to use, not for the next boot to start
  local file
  dpkg -L "$@" | while read -r file; do
    case $file in
      /lib/systemd/system/* | /usr/lib/systemd/system/*) rm -f /etc/systemd/system/*.wants/"${file##*/}" ;;
      /etc/init.d/*) update-rc.d "${file##*/}" disable >/dev/null 2>&1 || true ;;
    esac
  done
}

plan() { # how many packages these bring along, and how large they are
  # Where nothing else comes along apt does not ask, and goes ahead: hence no more than a download.
  { apt-get --assume-no --download-only --no-install-recommends install "$@" </dev/null 2>/dev/null ||
    true; } | sed -n \
    -e 's/^.* \([0-9]*\) newly installed.*/\1 packages/p' \
    -e 's/^Need to get \(.*\) of archives.*/\1 to download/p' \
    -e 's/^After this operation, \(.*\) of additional disk space.*/\1 on disk/p' | paste -sd, | sed 's|,|, |g'
}

apt_install() {
  export DEBIAN_FRONTEND=noninteractive LC_ALL=C
  local options=(-qq -o DPkg::Lock::Timeout=120 -o Dpkg::Use-Pty=0) before new log status=0
  # A broken third source must not stop us: what counts is whether the packages can be had.
  apt-get "${options[@]}" update </dev/null >/dev/null 2>&1 || true
  say "installing from Debian: $* (with what they need: $(plan "$@"))"
  before=$(installed)
  log=$(mktemp)
  forbid_starts
  apt-get "${options[@]}" install -y --no-install-recommends "$@" </dev/null >"$log" 2>&1 || status=$?
  mapfile -t new < <(comm -13 <(printf '%s\n' "$before") <(installed))
  if [ "${#new[@]}" -gt 0 ]; then disable_services "${new[@]}"; fi
  if [ "$status" -ne 0 ]; then
    tail -n 20 "$log" >&2
    say "Debian could not install: $*"
  fi
  rm -f "$log"
  return "$status"
}

install_packages() {
  local wanted
  if ! command -v dpkg-query >/dev/null; then
    say "not a Debian system: tests that need these programs run only if they are there: $*"
    return
  fi
  mapfile -t wanted < <(missing "$@")
  if [ "${#wanted[@]}" -eq 0 ]; then
    return
  elif is_root; then
    apt_install "${wanted[@]}"
  else
    say "tests that need these packages are left out; an administrator installs them with: apt install ${wanted[*]}"
  fi
}

# -- the virtual environment ---------------------------------------------------------------------

is_usable() { # an interpreter that is new enough and can make environments
  "$1" -c 'import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 11))' >/dev/null 2>&1
}

find_python() { # Debian's first: it is built with optimisations, which self-built ones often lack
  local candidate
  for candidate in ${PYTHON:-/usr/bin/python3 python3 python3.13 python3.12 python3.11}; do
    if is_usable "$candidate"; then
      command -v "$candidate"
      return 0
    fi
  done
  return 1
}

make_venv() {
  local python
  if ! python=$(find_python); then
    if [ -z "${PYTHON:-}" ] && is_root && command -v apt-get >/dev/null; then
      apt_install python3 python3-venv
    fi
    if ! python=$(find_python); then
      say "${PYTHON:-python3} is not Python 3.11 with its venv module; an administrator installs that with: apt install python3-venv"
      exit 1
    fi
  fi
  say "making $venv with $("$python" -V) ($python)"
  "$python" -m venv --clear "$venv"
}

pip_install() { # what pip says is shown only when it fails
  if ! "$venv/bin/python" -m pip install --disable-pip-version-check --no-input \
    -c constraints/dev.txt "$@" </dev/null >"$venv/pip.log" 2>&1; then
    tail -n 20 "$venv/pip.log" >&2
    say "pip failed; all that it said is in $venv/pip.log"
    exit 1
  fi
}

# What an environment was made from: this clone's place, and what the package and its tools need.
origin() { { pwd && sed '/^\[tool\.ruff/,$d' pyproject.toml && cat constraints/dev.txt; } | sha256sum; }

is_current() { [ "$(cat "$venv/.unisono-$1" 2>/dev/null)" = "$(origin)" ]; }

environment() { # $1: run or dev
  local kind=$1
  if is_current "$kind" || { [ "$kind" = run ] && is_current dev; }; then
    return
  fi
  if ! mkdir -p "$venv" 2>/dev/null || [ ! -w "$venv" ]; then
    say "cannot write to $venv; choose another place with: make VENV=DIRECTORY"
    exit 1
  fi
  # Making an environment empties its directory; `pycache` is ours, and may be there before.
  if [ ! -e "$venv/pyvenv.cfg" ] && [ -n "$(find "$venv" -mindepth 1 -maxdepth 1 ! -name pycache -print -quit)" ]; then
    say "$venv holds other files; choose a new directory with: make VENV=DIRECTORY"
    exit 1
  fi
  # An environment cannot be moved: its programs name their interpreter.
  if ! grep -qF "$(cd "$venv" && pwd)/bin/python" "$venv/bin/pip" 2>/dev/null ||
    ! "$venv/bin/python" -m pip --version >/dev/null 2>&1; then
    make_venv
  fi
  say "installing Python packages into $venv"
  # Build tools are pinned like everything else, hence no isolated builds.
  pip_install --upgrade pip hatchling editables setuptools wheel
  pip_install --no-build-isolation -e .
  # On a new Python, some of these have no wheel yet and bring their own build requirements.
  if [ "$kind" = dev ]; then pip_install --group dev; fi
  origin >"$venv/.unisono-$kind"
}

libvirt() { # into an environment that is there; where it cannot be built its tests are left out
  if "$venv/bin/python" -c 'import libvirt' 2>/dev/null; then return; fi
  if command -v gcc >/dev/null && pkg-config --exists libvirt 2>/dev/null; then
    say "building libvirt-python into $venv"
    pip_install --no-build-isolation libvirt-python
  else
    say "tests with libvirt are left out: building libvirt-python takes libvirt-dev, pkg-config and gcc"
  fi
}

what=${1:?run, dev, daemons, libvirt or browser}
case $what in
  run | dev | libvirt) venv=${2:?path of the virtual environment} ;;&
  run | dev) environment "$what" ;;
  daemons) install_packages "${daemons[@]}" ;;
  libvirt) libvirt ;;
  browser) install_packages chromium ;;
  *)
    say "unknown: $what"
    exit 2
    ;;
esac
