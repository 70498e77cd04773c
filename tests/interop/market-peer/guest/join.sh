#!/bin/sh
# The requester's node. It reaches the vault and the API server of its cluster only through `dumbpipe connect-tcp`.
set -eu
until [ -e /run/socialweb-guest-agent/secrets.ready ]; do sleep 0.1; done
claim() { jq -er ".$1" /etc/socialweb/node/claim.json; }
call() { curl --fail --silent --show-error --retry 30 --retry-delay 1 --retry-connrefused "$@"; }

/usr/local/bin/dumbpipe connect-tcp --addr "${vault:?}" "$(cat /etc/socialweb/node/vault-ticket)" &
jwt=$(/usr/local/bin/guest-login.sh token "$(claim audience)")
login=$(jq -n --arg role "$(claim role)" --arg jwt "$jwt" '{$role, $jwt}')
session=$(call --data "$login" "http://$vault/v1/auth/$(claim jwtMount)/login" | jq -er .auth.client_token)
entry=$(call --oauth2-bearer "$session" "http://$vault/v1/$(claim kvMount)/data/$(claim kvPath)" | jq -e .data.data)

/usr/local/bin/dumbpipe connect-tcp --addr "${api_server:?}" "$(printf %s "$entry" | jq -er .apiserverTicket)" &
call --oauth2-bearer "$(printf %s "$entry" | jq -er .token)" --output /dev/null "http://$api_server/join/$(claim node)"
wait
