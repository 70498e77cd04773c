#!/bin/sh
# The bidder's login helper. Without arguments it registers the host key, and `token AUDIENCE` prints a workload token.
set -eu
call() {
    jq -n --arg value "$2" '{$value}' | curl --fail --silent --show-error --retry 30 --retry-delay 1 \
        --oauth2-bearer "${secret:?}" --data @- "${bidder:?}/v1/auth/$1"
}
if [ "${1:-}" = token ]; then
    call token "$2" | jq -er .token
else
    call bind "$(cat /etc/ssh/ssh_host_ed25519_key.pub)" > /dev/null
fi
