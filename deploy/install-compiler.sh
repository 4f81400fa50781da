#!/bin/sh
# Installs gcc and Python's headers in the image's build stage, unless COORD_COMPILED=0.
set -eu
[ "${COORD_COMPILED:-1}" != 0 ] || exit 0
packages=
command -v gcc >/dev/null && [ -f /usr/include/stdio.h ] || packages="gcc libc6-dev"
headers=$(python3 -c 'import sysconfig; print(sysconfig.get_path("include"))')
[ -f "$headers/Python.h" ] || packages="$packages python3-dev"
[ -n "$packages" ] || exit 0
# shellcheck disable=SC2086
apt-get update && apt-get install --yes --no-install-recommends $packages && exit 0
echo "cannot install $packages: use a base image that has them," \
  "or build without compiling: --build-arg COORD_COMPILED=0" >&2
exit 1
