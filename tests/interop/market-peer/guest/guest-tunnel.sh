#!/bin/sh
# The requester's tunnel. It uses a named profile and a hexadecimal route, and reports its URL before it connects.
set -eu
export XDG_CONFIG_HOME=/var/lib/peer/config XDG_DATA_HOME=/var/lib/peer/data XDG_RUNTIME_DIR=/run
route=0123456789abcdef
mkdir -p $XDG_CONFIG_HOME/opentunnel
cat > "$XDG_CONFIG_HOME/opentunnel/${tag:?}.toml" << END
[routes]
$route = "127.0.0.1:${port:?}"
END
set -- /usr/local/bin/opentunnel --profile "$tag" --api "${server:?}"
"$@" up
"$@" down
echo "URL=https://$route.$(jq -er .hostname "$XDG_DATA_HOME/opentunnel/$tag/tunnel.json")" > /run/tunnel.env
systemctl start --no-block "guest-tunnel-report-$tag.service"
exec "$@" serve
