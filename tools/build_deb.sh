#!/usr/bin/env bash
# Build the packages for Debian 13 from the working tree, and check them with lintian.
#
#   build_deb.sh [--suffix +TEXT] [--output DIRECTORY] [--no-lintian]
#
# --suffix is appended to the version of the packages and of the programs, which gives a higher version to test upgrades
# with. The default output directory is build/deb; earlier packages in it are replaced.
#
# On Debian 13 with the build dependencies installed, any user can run this. Otherwise it needs root and mmdebstrap, and
# builds in a Debian 13 tree that it keeps in ~/.cache/unisono (700 MB). $MIRROR selects the mirror for that tree.
set -euo pipefail
umask 022

tools=(build-essential debhelper dh-python lintian pybuild-plugin-pyproject python3 python3-hatchling)
sources=(CHANGELOG.md LICENSE README.md debian packaging pyproject.toml src)
project=$(cd "$(dirname "$0")/.." && pwd)
output=$project/build/deb
suffix=
check='lintian --fail-on error,warning ../*.changes'

say() { printf 'build_deb: %s\n' "$*" >&2; }
die() { say "$@" && exit 1; }

copy_sources() { # copy_sources DIRECTORY
  local module=$1/src/unisono/_base/version.py version
  mkdir "$1"
  tar -C "$project" --exclude=__pycache__ -c "${sources[@]}" | tar -C "$1" -x --no-same-owner --no-same-permissions
  version=$(sed -n 's/^VERSION: Final = "\(.*\)"$/\1/p' "$module")$suffix
  sed -i "s/^VERSION: Final = .*/VERSION: Final = \"$version\"/" "$module"
  sed -i "1s/(.*)/($version)/" "$1/debian/changelog"
}

can_build_here() {
  grep -qsx VERSION_CODENAME=trixie /etc/os-release &&
    [ "$(dpkg-query -W -f '${db:Status-Status}\n' "${tools[@]}" 2>&1 | sort -u)" = installed ]
}

build_root() { # print the path of the Debian 13 tree, which is created on first use
  local root
  root=${XDG_CACHE_HOME:-$HOME/.cache}/unisono/trixie-$(echo "${tools[*]}" | sha256sum | cut -c1-8)
  mkdir -p "${root%/*}"
  exec 9>"$root.lock"
  flock 9
  if [ ! -d "$root" ]; then
    command -v mmdebstrap >/dev/null || die "mmdebstrap is missing; to install it, run: apt install mmdebstrap"
    say "creating a Debian 13 tree in $root"
    rm -rf --one-file-system "$root.new"
    mmdebstrap --quiet --variant=apt --dpkgopt=force-unsafe-io --include="${tools[*]}" \
      trixie "$root.new" ${MIRROR:+"$MIRROR"} >&2 || die "mmdebstrap failed"
    mv "$root.new" "$root"
  fi
  echo "$root"
}

while [ $# -gt 0 ]; do
  case $1 in
    --suffix) suffix=${2:?--suffix needs a value} && shift ;;
    --output) output=${2:?--output needs a directory} && shift ;;
    --no-lintian) check=true ;;
    *) die "unknown argument $1: expected --suffix, --output or --no-lintian" ;;
  esac
  shift
done
# The version has to be valid for both Debian and Python.
[[ $suffix =~ ^(\+[a-z0-9]+)?$ ]] || die "invalid suffix $suffix: expected + and lower-case letters or digits, as in +next"

# The build may run as nobody. The private parent keeps that user's other processes away from the packages.
private=$(mktemp -d)
trap 'rm -rf "$private"' EXIT
work=$private/work
mkdir "$work"
copy_sources "$work/unisono"
build="dpkg-buildpackage --build=binary --no-sign >../log 2>&1 || { tail -n 40 ../log >&2; exit 1; }; $check"
clean=(env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8)

if can_build_here; then
  (cd "$work/unisono" && "${clean[@]}" HOME="$work" sh -c "$build")
elif [ "$(id -u)" -eq 0 ]; then
  root=$(build_root)
  chown -R 65534:65534 "$work"
  # shellcheck disable=SC2016  # expanded by the inner shell
  "${clean[@]}" HOME=/mnt unshare --mount --net --pid --fork sh -ec '
    mount --bind "$2" "$1/mnt"
    mount -t proc proc "$1/proc"
    exec chroot --userspec=65534:65534 "$1" sh -c "cd /mnt/unisono && $3"' sh "$root" "$work" "$build"
else
  die "run this as root, or on Debian 13 after: apt install ${tools[*]}"
fi

mkdir -p "$output"
rm -f "$output"/unisono_*.deb "$output"/unisono-corosync_*.deb
cp "$work"/*.deb "$output"
ls "$output"/unisono*.deb
