#!/usr/bin/env bash
# Set up a fresh Debian 12 system, with or without root. Steps that are already done are skipped.
#
#   setup.sh python        install Python, unless there is one that can create the environments
#   setup.sh run     VENV  create a virtual environment that can run the daemon and the demo
#   setup.sh dev     VENV  also install the development tools, as pinned in constraints/dev.txt
#   setup.sh daemons       install the Debian packages for interoperability tests and benchmarks
#   setup.sh libvirt VENV  build libvirt-python, which needs some of those packages
#   setup.sh spin          install spin and gcc, to check the model of the replication protocol
#   setup.sh browser       install Chromium, for the tests of the web pages
#   setup.sh prometheus    install Prometheus and promtool, for the tests of the alerting rules
#   setup.sh helm    VENV  add Helm from conda-forge, for the tests of the chart, unless it is on PATH
#   setup.sh guests        install what builds and boots the Debian 13 containers and guests of the slow tests
#   setup.sh postgresql    install PostgreSQL, for the slow tests of the Patroni adapter
#
# $PYTHON selects the interpreter; the default is Debian's. pip uses a cache only if $PIP_CACHE_DIR names one.
# Debian packages are installed only when running as root, after reporting their number and size. Their services
# are neither started nor left enabled.
set -euo pipefail
cd "$(dirname "$0")/.."

daemons=(pacemaker pacemaker-cli-utils pcs crmsh corosync corosync-notifyd corosync-qdevice corosync-qnetd
  libcfg-dev libcmap-dev libcpg-dev libquorum-dev libsam-dev libqb-dev libqb-tools gcc libc6-dev
  tcpdump iproute2 nftables procps util-linux
  fence-virt fence-virtd libvirt-clients libvirt-daemon libvirt-daemon-driver-qemu libvirt-dev pkg-config
  python3-dev qemu-system-x86 fence-agents ipmitool openipmi redis-server uwsgi-core uwsgi-plugin-python3
  iputils-ping psmisc ethtool e2fsprogs xfsprogs btrfs-progs sosreport)

# pip would otherwise create a cache in the home directory.
if [ -z "${PIP_CACHE_DIR:-}" ]; then export PIP_NO_CACHE_DIR=1; fi

say() { printf 'setup: %s\n' "$*" >&2; }
is_root() { [ "$(id -u)" -eq 0 ]; }

# -- Debian packages -----------------------------------------------------------------------------

missing() { # print the given packages that are not installed
  local package
  for package in "$@"; do
    dpkg-query -W -f '${Status}\n' "$package" 2>/dev/null | grep -q '^install ok installed$' ||
      printf '%s\n' "$package"
  done
}

# Debian starts services on installation unless this script forbids it.
policy=/usr/sbin/policy-rc.d
mark='# made by tools/setup.sh of unisono, for as long as it installs'
forbid_starts() {
  # Back up the administrator's policy, but not one left behind by an interrupted run of this script.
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

disable_services() { # keep the services of these packages from starting at boot
  local file
  dpkg -L "$@" | while read -r file; do
    case $file in
      /lib/systemd/system/* | /usr/lib/systemd/system/*) rm -f /etc/systemd/system/*.wants/"${file##*/}" ;;
      /etc/init.d/*) update-rc.d "${file##*/}" disable >/dev/null 2>&1 || true ;;
    esac
  done
}

plan() { # print the number and size of the packages to install, including dependencies
  # apt does not prompt if there are no extra dependencies, so --assume-no alone could install the packages.
  { apt-get --assume-no --download-only --no-install-recommends install "$@" </dev/null 2>/dev/null ||
    true; } | sed -n \
    -e 's/^.* \([0-9]*\) newly installed.*/\1 packages/p' \
    -e 's/^Need to get \(.*\) of archives.*/\1 to download/p' \
    -e 's/^After this operation, \(.*\) of additional disk space.*/\1 on disk/p' | paste -sd, | sed 's|,|, |g'
}

apt_install() {
  export DEBIAN_FRONTEND=noninteractive LC_ALL=C
  local options=(-qq -o DPkg::Lock::Timeout=120 -o Dpkg::Use-Pty=0) before new log status=0
  # Ignore update errors: a broken third-party source need not prevent the installation.
  apt-get "${options[@]}" update </dev/null >/dev/null 2>&1 || true
  say "installing from Debian: $* (including dependencies: $(plan "$@"))"
  before=$(installed)
  log=$(mktemp)
  forbid_starts
  apt-get "${options[@]}" install -y --no-install-recommends "$@" </dev/null >"$log" 2>&1 || status=$?
  mapfile -t new < <(comm -13 <(printf '%s\n' "$before") <(installed))
  if [ "${#new[@]}" -gt 0 ]; then disable_services "${new[@]}"; fi
  if [ "$status" -ne 0 ]; then
    tail -n 20 "$log" >&2
    say "apt-get failed to install: $*"
  fi
  rm -f "$log"
  return "$status"
}

install_packages() {
  local wanted
  if ! command -v dpkg-query >/dev/null; then
    say "not a Debian system: install these packages yourself to run the tests that need them: $*"
    return
  fi
  mapfile -t wanted < <(missing "$@")
  if [ "${#wanted[@]}" -eq 0 ]; then
    return
  elif is_root; then
    apt_install "${wanted[@]}"
  else
    say "some tests will be skipped; to enable them, run as root: apt install ${wanted[*]}"
  fi
}

# -- the virtual environment ---------------------------------------------------------------------

is_usable() { # check that the interpreter is recent enough and can create virtual environments
  "$1" -c 'import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 11))' >/dev/null 2>&1
}

find_python() { # prefer Debian's interpreter, because self-built ones are often not optimised
  local candidate
  for candidate in ${PYTHON:-/usr/bin/python3 python3 python3.13 python3.12 python3.11}; do
    if is_usable "$candidate"; then
      command -v "$candidate"
      return 0
    fi
  done
  return 1
}

require_python() { # set $python to an interpreter, which root installs if there is none
  if ! python=$(find_python); then
    if [ -z "${PYTHON:-}" ] && is_root && command -v apt-get >/dev/null; then
      apt_install python3 python3-venv
    fi
    if ! python=$(find_python); then
      say "${PYTHON:-python3} is not Python 3.11 or later with the venv module; to install it, run as root: apt install python3-venv"
      exit 1
    fi
  fi
}

make_venv() {
  local python
  require_python
  say "creating $venv with $("$python" -V) ($python)"
  "$python" -m venv --clear "$venv"
}

pip_install() { # show pip's output only on failure
  if ! "$venv/bin/python" -m pip install --disable-pip-version-check --no-input \
    -c constraints/dev.txt "$@" </dev/null >"$venv/pip.log" 2>&1; then
    tail -n 20 "$venv/pip.log" >&2
    say "pip failed; its full output is in $venv/pip.log"
    exit 1
  fi
}

# Fingerprint of the environment's inputs: the checkout's path and the dependencies.
origin() { { pwd && sed '/^\[tool\.ruff/,$d' pyproject.toml && cat constraints/dev.txt; } | sha256sum; }

is_current() { [ "$(cat "$venv/.unisono-$1" 2>/dev/null)" = "$(origin)" ]; }

environment() { # environment run|dev PIP_ARGUMENT...
  local kind=$1
  if is_current "$kind" || { [ "$kind" = run ] && is_current dev; }; then
    return
  fi
  if ! mkdir -p "$venv" 2>/dev/null || [ ! -w "$venv" ]; then
    say "cannot write to $venv; choose another directory with: make VENV=DIRECTORY"
    exit 1
  fi
  # Creating an environment clears its directory. Only our own `pycache` may already be there.
  if [ ! -e "$venv/pyvenv.cfg" ] && [ -n "$(find "$venv" -mindepth 1 -maxdepth 1 ! -name pycache -print -quit)" ]; then
    say "$venv is neither empty nor a virtual environment; choose a new directory with: make VENV=DIRECTORY"
    exit 1
  fi
  # Recreate an environment that was moved, because its scripts contain the absolute interpreter path.
  if ! grep -qF "$(cd "$venv" && pwd)/bin/python" "$venv/bin/pip" 2>/dev/null ||
    ! "$venv/bin/python" -m pip --version >/dev/null 2>&1; then
    make_venv
  fi
  say "installing Python packages into $venv"
  if ! is_current run; then
    # Disable build isolation so that the pinned versions of the build tools are used.
    pip_install --upgrade pip hatchling editables setuptools wheel
    pip_install --no-build-isolation -e .
  fi
  # On a new Python, some of these have no wheel yet and bring their own build requirements.
  if [ "$kind" = dev ]; then pip_install --group dev; fi
  origin >"$venv/.unisono-$kind"
}

libvirt() { # build libvirt-python in an existing environment, if its build dependencies are installed
  if "$venv/bin/python" -c 'import libvirt' 2>/dev/null; then return; fi
  if command -v gcc >/dev/null && pkg-config --exists libvirt 2>/dev/null; then
    say "building libvirt-python into $venv"
    pip_install --no-build-isolation libvirt-python
  else
    say "libvirt tests will be skipped: building libvirt-python requires libvirt-dev, pkg-config and gcc"
  fi
}

install_helm() { # Debian has no package of Helm
  if [ -x "$venv/bin/helm" ] || command -v helm >/dev/null; then return; fi
  if command -v micromamba >/dev/null; then
    say "installing Helm from conda-forge into $venv"
    micromamba create -qy --override-channels -c conda-forge -p "$(realpath "$venv")/helm" kubernetes-helm=4.2.0 </dev/null
    ln -sf ../helm/bin/helm "$venv/bin/helm"
  else
    say "the tests of the Helm chart will be skipped; to enable them, put helm or micromamba on PATH"
  fi
}

what=${1:?python, run, dev, daemons, libvirt, spin, browser, prometheus, helm, guests or postgresql}
case $what in
  run | dev | libvirt | helm) venv=${2:?path of the virtual environment} ;;&
  python) require_python ;;
  run | dev) environment "$what" ;;
  daemons) install_packages "${daemons[@]}" ;;
  libvirt) libvirt ;;
  spin) install_packages spin gcc libc6-dev ;;
  browser) install_packages chromium ;;
  prometheus) install_packages prometheus ;;
  helm) install_helm ;;
  guests) install_packages e2fsprogs mmdebstrap qemu-system-x86 qemu-utils systemd-container ;;
  postgresql) install_packages postgresql ;;
  *)
    say "unknown command $what: expected python, run, dev, daemons, libvirt, spin, browser, prometheus, helm, guests or postgresql"
    exit 2
    ;;
esac
