#!/bin/sh
# A leader that takes a lock over HTTP and fences its writes. It exits when its session is in doubt,
# so run it under a supervisor that restarts it. Needs curl and jq. Test it with:
#   jepsen-lite run --app 'sh http_leader.sh'

report() {
    echo "$JEPSEN_LITE_COPY $1 job $token" >> "${JEPSEN_LITE_REPORTS:-/dev/null}"
}

# Usage: api METHOD ROUTE BODY [CURL_OPTION...]. Fails on an error status or after two seconds.
api() {
    method=$1 route=$2 body=$3
    shift 3
    curl -sSf --max-time 2 --noproxy '*' -X "$method" "http://$server/v1/$route" \
        -H 'Content-Type: application/json' -d "$body" "$@"
}

server=$(echo "${COORD_HTTP_HOSTS:-127.0.0.1:2381}" | tr , '\n' | shuf -n 1)
api POST nodes/result '{}' > /dev/null 2>&1  # This fails if the znode exists.
opened=$(api POST sessions '{"timeout_ms": 10000}') || exit
handle=$(echo "$opened" | jq -r .handle)
id=${handle%%.*} session="Coord-Session: $handle" token=
trap '[ -z "$token" ] || report end; api DELETE "sessions/$id" "" -H "$session"' EXIT
trap exit TERM

while [ -z "$token" ]; do
    grant=$(api POST locks/job '{"wait_ms": 1000}' -H "$session") || exit
    token=$(echo "$grant" | jq 'select(.granted).token')
done
fence="guard=$(echo "$grant" | jq -r .guard)&token=$token"

# The work ends at most seven seconds after the last successful keep-alive was sent.
report begin
while api POST "sessions/$id/keep-alive" '{}' -H "$session" > /dev/null; do
    report attempt
    case $(api PUT "nodes/result?$fence" '{"value": "done"}' -o /dev/null -w '%{http_code}') in
        200) report effect ;;
        412) report refused; exit ;;
        *) report failed ;;
    esac
    sleep 1
done
