#!/bin/sh
# The bidder's reporter. It publishes any text in /run/guest-fqdn, and gives up silently after a timeout.
# With the arguments TAG URL, it publishes the URL of a tunnel instead.
set -eu
deadline=$(($(date +%s) + ${timeout_seconds:?}))
until [ $# = 2 ] || [ -s /run/guest-fqdn ]; do
    [ "$(date +%s)" -lt "$deadline" ] || exit 0
    sleep 0.2
done
jq --arg address "${2:-$(cat /run/guest-fqdn)}" --arg tag "${1:-}" --arg type "${record_type:?}" \
    '{acceptUri: .accept.uri, acceptCid: .accept.cid, record: {"$type": $type, $address}}
        | if $tag != "" then .record += {$tag, kind: "https"} else . end' "${accept_path:?}" |
    curl --fail --silent --show-error --output /dev/null --data @- \
        --oauth2-bearer "$(/usr/local/bin/guest-login.sh token "${audience:?}")" "${bidder:?}/v1/events"
