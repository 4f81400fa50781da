#!/usr/bin/env bash
# One host of the demo: server.sh N. It keeps a copy of the configuration in ./webN, and runs a web
# server that is registered while it is healthy. SIGTERM drains the server before stopping it.
set -euo pipefail
name=web${1:?usage: server.sh NUMBER}
port=$((${WEB_PORT:-8000} + $1))
trap 'kill $(jobs -p) 2>/dev/null; wait' EXIT

coord mirror pull /ha-web/config "$name" >/dev/null &
coord register web --id "$name" --address 127.0.0.1 --port "$port" \
  --check-http "http://127.0.0.1:$port/" --interval 500ms --drain-time 4s \
  -- python3 "$(dirname "$0")/web.py" "$name" "$port" "$name" &
wait $!
