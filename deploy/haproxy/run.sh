#!/usr/bin/env bash
# Runs HAProxy and the renderer of its configuration in one container: run.sh TEMPLATE [OPTION...]
# Writes to the current directory, and exits when either of the two does.
set -euo pipefail
trap 'kill $(jobs -p) 2>/dev/null; wait' EXIT

render=(coord render "$1" haproxy.cfg --check 'haproxy -c -f {}' "${@:2}")
"${render[@]}" --once --timeout 60
haproxy -W -db -S "$PWD/master.sock" -f haproxy.cfg &
"${render[@]}" --reload-interval 0 \
  --reload "python3 $(printf %q "$(dirname "$0")/reload.py") master.sock" &
wait -n
