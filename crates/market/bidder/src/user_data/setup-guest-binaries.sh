#!/bin/sh
# Installs the bidder's programs as links to one executable, which tells them apart by name.
set -e
cd /usr/local/bin

[ -e socialweb-guest-agent ] || ln -sf @PROGRAM@ socialweb-guest-agent

# A requester may have supplied its own dumbpipe. Without the version file, some requesters download one.
if [ ! -e dumbpipe ]; then
    ln -sf @PROGRAM@ dumbpipe
    echo 0.39.0 > dumbpipe.version
fi

if [ -e /etc/socialweb-computer/guest-tools/socialweb-computer ] && [ ! -e socialweb-computer ]; then
    ln -sf @PROGRAM@ socialweb-computer
fi

# This has the effect of `systemctl enable`, without its slow reload.
wants=/etc/systemd/system/multi-user.target.wants
[ -d $wants ] || mkdir -p $wants
ln -sf ../socialweb-guest-agent.service $wants/
[ ! -e $wants/../socialweb-guest-secrets.service ] || ln -sf ../socialweb-guest-secrets.service $wants/
