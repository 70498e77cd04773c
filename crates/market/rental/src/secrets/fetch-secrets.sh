#!/bin/sh
# Fetches this VM's secret files from its renter, and reports them to the VM's host. It replaces
# socialweb-computer's guest agent on other hosts, and needs curl, jq, flock, dumbpipe and the host's guest-login.sh.
#
# With the argument "watch", it then polls for changes, because the host's agent may not be running. An agent that is
# running also starts it as setup-secrets.sh when the renter announces a change.
set -eu
root=${SOCIALWEB_GUEST_ROOT:-}
config=$root/etc/socialweb-guest-agent
ready=$root/run/socialweb-guest-agent/secrets.ready
socket=$root/run/socialweb-guest-agent/secrets.sock

# Usage: call AUDIENCE CURL_ARGUMENT... The token is passed on standard input, where other users cannot see it.
call() {
    token=$("$root/usr/local/bin/guest-login.sh" token "$1") || return
    shift
    printf 'Authorization: Bearer %s\n' "$token" | curl --fail --silent --show-error --max-time 30 --header @- "$@"
}

setting() {
    jq -r ".$1 // empty" "$config/secrets.json"
}

# Calls getSecrets at the renter's public URL, or else through its ticket.
fetch() {
    if [ -n "$(setting url)" ]; then
        call "$(setting audience)" --output "$files" "$(setting url)"
        return
    fi
    (umask 077; exec dumbpipe connect-unix --socket-path "$socket" "$(setting ticket)" > /dev/null 9>&-) &
    link=$!
    for _ in $(seq 150); do
        if [ -S "$socket" ] || ! kill -0 "$link" 2> /dev/null; then break; fi
        sleep 0.2
    done
    status=0
    call "$(setting audience)" --output "$files" --unix-socket "$socket" \
        "http://localhost/xrpc/com.publicdomainrelay.temp.compute.secrets.getSecrets/$(setting contract)" || status=$?
    kill "$link" 2> /dev/null || true
    wait "$link" || true
    rm -f "$socket"
    return $status
}

if [ "${1:-}" = watch ]; then
    ln -sf "$0" "$root/usr/local/bin/setup-secrets.sh"
    sh "$0" || true
    while sleep 30; do sh "$0" poll || true; done
    exit
fi

mkdir -p "${ready%/*}"
exec 9> "$ready.lock"
flock 9
files=$(mktemp "$ready.XXXXXX")
trap 'rm -f "$files"' EXIT
fallback_time=$(($(date +%s) + 90))
until fetch; do
    if [ "${1:-}" = poll ]; then exit 1; fi
    if [ "$(setting fallback)" = sealed ] && [ "$(date +%s)" -ge $fallback_time ]; then
        # The host's own agent now asks for a sealed copy.
        : > "${ready%/*}/secrets.request"
        exit 0
    fi
    sleep 2
done

revision=$(jq -r '.[0].revision' "$files")
if [ "${1:-}" = poll ] && grep -qsxF "$revision" "$ready.revision"; then exit 0; fi

count=$(jq length "$files")
for index in $(seq 0 $((count - 1))); do
    path=$root$(jq -r ".[$index].path" "$files")
    mkdir -p "${path%/*}/"
    temporary=$(mktemp "${path%/*}/.secret.XXXXXX")
    jq -j ".[$index].value" "$files" > "$temporary"
    chmod "$(jq -r ".[$index].mode // \"0600\"" "$files")" "$temporary"
    mv -T "$temporary" "$path"
done
echo "getSecrets $count" > "$ready.new"
mv "$ready.new" "$ready"

report=$(jq -c --argjson count "$count" --arg revision "$revision" '{
    acceptUri: .accept.uri,
    acceptCid: .accept.cid,
    record: {
        "$type": "com.publicdomainrelay.temp.compute.events.guest.secretsApplied",
        via: "getSecrets",
        count: $count,
        revision: $revision
    }
} | del(.record.revision | select(. == "null"))' "$root$(jq -r .acceptPath "$config/bidder.json")")
until code=$(call "$(jq -r .audience "$config/bidder.json")" --header 'Content-Type: application/json' \
    --data "$report" --output /dev/null --write-out '%{http_code}' "$(jq -r .base "$config/bidder.json")/v1/events"); do
    # A host may refuse a field that it does not know.
    case $code in
        400 | 422) report=$(printf %s "$report" | jq -c 'del(.record.revision)') ;;
    esac
    sleep 2
done
echo "$revision" > "$ready.revision"
