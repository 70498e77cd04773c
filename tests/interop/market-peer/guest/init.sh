#!/bin/sh
# The first process of a sandbox. It keeps running as the reader of the console.
mkdir -p /etc/ssh /etc/systemd/system /run/units /var/lib
rm -f /dev/console
mkfifo /dev/console
exec 3<> /dev/console
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
(sh /run/bootcmd; sh /run/runcmd) &
# The guest agent runs outside the sandbox, and creates this file to make the VM fetch its secrets again.
while sleep 0.2; do
    if [ -e /run/refetch ]; then
        rm /run/refetch
        SECRETS_REFETCH=1 /usr/local/bin/setup-secrets.sh
    fi
done &
exec cat <&3
