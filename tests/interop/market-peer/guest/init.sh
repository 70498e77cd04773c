#!/bin/sh
# The first process of a sandbox. It keeps running as the reader of the console.
mkdir -p /etc/ssh /etc/systemd/system /run/units /var/lib
rm -f /dev/console
mkfifo /dev/console
exec 3<> /dev/console
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
(sh /run/bootcmd; sh /run/runcmd) &
exec cat <&3
