#!/bin/sh
# Fetches this VM's secret files from its renter's public URL, and reports them to the VM's host. It replaces
# socialweb-computer's guest agent on other hosts, and needs only curl, jq and the host's guest-login.sh.
set -eu
root=${SOCIALWEB_GUEST_ROOT:-}
config=$root/etc/socialweb-guest-agent
ready=$root/run/socialweb-guest-agent/secrets.ready

# Usage: call AUDIENCE CURL_ARGUMENT... The token is passed on standard input, where other users cannot see it.
call() {
    token=$("$root/usr/local/bin/guest-login.sh" token "$1") || return
    shift
    printf 'Authorization: Bearer %s\n' "$token" | curl --fail --silent --show-error --max-time 30 --header @- "$@"
}

mkdir -p "${ready%/*}"
files=$(mktemp "$ready.XXXXXX")
trap 'rm -f "$files"' EXIT
until call "$(jq -r .audience "$config/secrets.json")" --output "$files" "$(jq -r .url "$config/secrets.json")"; do
    # The host's own agent may have received a sealed copy.
    [ ! -e "$ready" ] || exit 0
    sleep 2
done

count=$(jq length "$files")
for index in $(seq 0 $((count - 1))); do
    path=$root$(jq -r ".[$index].path" "$files")
    mkdir -p "${path%/*}/"
    temporary=$(mktemp "${path%/*}/.secret.XXXXXX")
    jq -j ".[$index].value" "$files" > "$temporary"
    chmod "$(jq -r ".[$index].mode // \"0600\"" "$files")" "$temporary"
    mv -T "$temporary" "$path"
done
: > "$ready"

report=$(jq -c --argjson count "$count" '{
    acceptUri: .accept.uri,
    acceptCid: .accept.cid,
    record: {"$type": "com.publicdomainrelay.temp.compute.events.guest.secretsApplied", via: "getSecrets", count: $count}
}' "$root$(jq -r .acceptPath "$config/bidder.json")")
until call "$(jq -r .audience "$config/bidder.json")" --header 'Content-Type: application/json' --data "$report" \
    --output /dev/null "$(jq -r .base "$config/bidder.json")/v1/events"; do
    sleep 2
done
