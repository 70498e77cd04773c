#!/bin/sh
# The requester's call of getSecrets. It tells the bidder's guest agent whether it has succeeded or given up.
set -eu
umask 077
state=/run/socialweb-guest-agent
mkdir -p $state
if [ -e $state/secrets.ready ] && [ "${SECRETS_REFETCH:-}" != 1 ]; then exit; fi
token=$(/usr/local/bin/guest-login.sh token "${audience:?}")
if ! files=$(curl --fail --silent --show-error --oauth2-bearer "$token" "${url:?}"); then
    : > $state/secrets.request
    exit
fi
printf %s "$files" | jq -r '.[].path' | while read -r path; do
    mkdir -p "${path%/*}"
    printf %s "$files" | jq -j --arg path "$path" '.[] | select(.path == $path).value' > $state/secret
    mv $state/secret "$path"
done
echo "getSecrets $(printf %s "$files" | jq length)" > $state/secrets.part
mv $state/secrets.part $state/secrets.ready
