#!/bin/sh
# The requester's own program. It waits for its secret, and sends it back to show that it has arrived.
set -eu
until [ -e /run/socialweb-guest-agent/secrets.ready ]; do sleep 0.1; done
jq -Rs '{value: .}' "${secret_path:?}" | curl --fail --silent --show-error --output /dev/null --data @- "${url:?}"
