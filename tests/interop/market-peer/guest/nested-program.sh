#!/bin/sh
# Stands in for the peer's socialweb-computer. It handles the files in the VM, and leaves the market to the peer.
set -eu
cd /run/socialweb-r2
call() { curl --fail --silent --show-error --data "$2" "${url:?}/$1"; }
case $* in
    "run request --name "*" --guest-requester --hold")
        call introduce @association-request.json | jq -er .did > did.part
        mv did.part requester-did
        until [ -s association-ref ]; do sleep 0.1; done
        call "rent/$4" "$(jq -R '{reference: .}' association-ref)"
        exec sleep infinity
        ;;
    "run request list --json") call list '{}' ;;
    "run request release "*) call "release/$4" '{}' ;;
    *) echo "unknown command: $*" >&2; exit 2 ;;
esac
