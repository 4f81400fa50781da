#!/usr/bin/env bash
# Runs HAProxy and the renderer of its configuration in one container: run.sh TEMPLATE [OPTION...]
# Writes to the current directory, and exits when either of the two does.
set -euo pipefail
trap 'kill $(jobs -p) 2>/dev/null; wait' EXIT

render=(coord render "$1" haproxy.cfg --check 'haproxy -c -f {}' "${@:2}")
"${render[@]}" --once --timeout 60
rm -f haproxy.pid
haproxy -W -db -p haproxy.pid -f haproxy.cfg &
# HAProxy ignores the signal while it is still reloading.
"${render[@]}" --reload 'kill -USR2 $(cat haproxy.pid) && sleep 1' &
wait -n
