#!/bin/sh
# Usage: nested-requester.sh account | start | release
# Runs the requester in this VM. The bidder supplies socialweb-computer, whose commands depend on its implementation.
set -eu
bidder=/etc/socialweb-guest-agent/bidder.json
owner=/etc/socialweb-computer
shared=/run/socialweb-r2
[ "$1" != start ] || . $shared/r2-start.env

# Only this project's bidder writes linkRelays.
if grep -qs linkRelays $bidder; then
    case $1 in
        account) exec socialweb-computer run guest-account ;;
        start) exec socialweb-computer vm run --hold --name "$R2_NAME" ;;
        release) exec socialweb-computer run guest-account --release ;;
    esac
fi

wait_for() {
    until [ -s "$1" ]; do sleep 1; done
}

# Usage: provide NAME CONTENT. The guest agent copies the file to the shared directory.
provide() {
    printf '%s\n' "$2" > "$owner/$1.new"
    mv "$owner/$1.new" "$owner/$1"
}

# Prints URI#CID of the owner's association with the requester. Fails until the owner has published it.
find_association() {
    case $principal in
        did:web:*) document=https://${principal#did:web:}/.well-known/did.json ;;
        *) document=$(jq -r '.servers.plcUrl | rtrimstr("/")' $owner/guest-account.json)/$principal ;;
    esac
    pds=$(curl -fsS -m 30 "$document" | jq -r '.service[] | select(.id | endswith("#atproto_pds")).serviceEndpoint')
    curl -fs -m 30 -G "${pds%/}/xrpc/com.atproto.repo.getRecord" --data-urlencode "repo=$principal" \
        -d collection=com.publicdomainrelay.temp.market.association \
        --data-urlencode "rkey=$(cat $shared/requester-did)" | jq -r '.uri + "#" + .cid' | grep .
}

# Replaces this shell with the other implementation's program, which refuses root and needs a systemd user session.
request() {
    cd /
    exec setpriv --reuid r2 --regid socialweb-r2 --init-groups --reset-env \
        env "XDG_RUNTIME_DIR=/run/user/$(id -u r2)" "DBUS_SESSION_BUS_ADDRESS=unix:path=/run/user/$(id -u r2)/bus" \
        socialweb-computer run request "$@"
}

case $1 in
    account)
        groupadd -f socialweb-r2
        getent passwd r2 > /dev/null || useradd --create-home --gid socialweb-r2 r2
        loginctl enable-linger r2
        systemctl start "user@$(id -u r2).service"
        principal=$(jq -er .principal $owner/guest-account.json)
        terms=$(jq -c --arg principal "$principal" --arg nonce "$(od -An -v -N24 -tx1 /dev/urandom | tr -d ' \n')" \
            '{$principal, contract: .accept.uri, $nonce}' "$(jq -r .acceptPath $bidder)")
        provide association-request.json "$terms"
        wait_for $shared/requester-did
        until reference=$(find_association); do sleep 1; done
        provide association-ref "$reference"
        exec sleep infinity
        ;;
    start)
        wait_for $shared/association-request.json
        request --name "$R2_NAME" --guest-requester --hold
        ;;
    release)
        rentals=$(request list --json)
        names=$(printf %s "$rentals" | jq -r '. // [] | map(select(.phase != "Released").name)[]')
        status=0
        for name in $names; do
            (request release "$name") || status=1
        done
        exit $status
        ;;
esac
