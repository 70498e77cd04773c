#!/bin/sh
# Usage: publish-port.sh TAG PORT SERVER
# Publishes a port with the bidder's opentunnel, and reports its URL. systemd restarts the script after a failure.
set -eu
tag=$1 port=$2 server=$3
umask 077
state=/var/lib/opentunnel/$tag
export XDG_CONFIG_HOME="$state/config" XDG_DATA_HOME="$state/data" XDG_STATE_HOME="$state/log"
export XDG_RUNTIME_DIR="/run/opentunnel/$tag"
mkdir -p "$XDG_CONFIG_HOME/opentunnel" "$XDG_RUNTIME_DIR"
client() { /usr/local/bin/opentunnel --api "$server" "$@"; }

# In the original program, only `up` creates a tunnel, and it also starts a background service.
tunnel=$XDG_DATA_HOME/opentunnel/default/tunnel.json
[ -e "$tunnel" ] || client up
client down || true
hostname=$(sed -n 's/.*"hostname": *"\([^"]*\)".*/\1/p' "$tunnel")
url=https://$tag.${hostname:?}
printf '[routes]\n%s = "127.0.0.1:%s"\n' "$tag" "$port" > "$XDG_CONFIG_HOME/opentunnel/default.toml"

report() {
    while true; do
        case $(client status) in *"Service: connected"*) break ;; esac
        sleep 1
    done
    until /usr/local/bin/send-onnetwork.sh "$tag" "$url"; do sleep 30; done
}
report &
client serve
