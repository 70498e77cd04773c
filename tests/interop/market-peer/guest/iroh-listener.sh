#!/bin/sh
# The requester's transport. It trusts the bidder's dumbpipe only if a file beside it names the expected version.
set -eu
if [ "$(cat /usr/local/bin/dumbpipe.version)" != 0.39.0 ]; then
    echo "the requester would download dumbpipe" >&2
    exit 1
fi
log=/run/guest-iroh.log
IROH_SECRET=$(od -An -v -N32 -tx1 /dev/urandom | tr -d ' \n') /usr/local/bin/dumbpipe listen-tcp --host "${target:?}" \
    2> $log &
until grep -qs connect-tcp $log; do
    kill -0 $! || { cat $log >&2; exit 1; }
    sleep 0.1
done
awk '/connect-tcp/ { ticket = $NF } END { print "iroh://" ticket }' $log > /run/guest-fqdn.tmp
mv /run/guest-fqdn.tmp /run/guest-fqdn
wait
