#!/bin/sh
# The requester's two units for a nested requester.
set -eu
if [ "$1" = start ]; then
    # shellcheck source=/dev/null
    . /run/socialweb-r2/r2-start.env
    [ "$R2_HOLD$R2_AGENT" = 10 ]
    exec socialweb-computer run request --name "$R2_NAME" --guest-requester --hold
fi
socialweb-computer run request list --json | jq -r '.[].name' | xargs -r -n 1 socialweb-computer run request release
