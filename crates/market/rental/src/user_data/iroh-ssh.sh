#!/bin/sh
# Forwards links to the SSH server, and writes the ticket where the VM's host finds it.
set -eu
root=${SOCIALWEB_GUEST_ROOT:-}
# Some hosts start this service by themselves, before the renter's commands have run.
until [ -e "$root/var/lib/iroh-ssh.enabled" ]; do sleep 0.2; done

# The key is kept, because a host publishes only the first address.
key=$root/var/lib/iroh/secret
if [ ! -s "$key" ]; then
    mkdir -p "${key%/*}"
    (umask 077; od -An -v -N32 -tx1 /dev/urandom | tr -d ' \n' > "$key.new")
    mv "$key.new" "$key"
fi

publish() {
    echo "iroh://$1" > "$root/run/guest-fqdn.new"
    mv "$root/run/guest-fqdn.new" "$root/run/guest-fqdn"
    # The reporter of some hosts stops waiting after 90 seconds. They omit it if user data contains its full name.
    for unit in "$root"/etc/systemd/system/guest-onnetwork.*; do
        [ ! -e "$unit" ] || systemctl restart --no-block "${unit##*/}" || true
    done
}

# The first ticket can hold IP addresses. The one after `or:` holds only the key and the relay.
previous=
IROH_SECRET=$(cat "$key") dumbpipe listen-tcp -v --host 127.0.0.1:22 2>&1 | while read -r line; do
    case $line in
        "dumbpipe connect-tcp "*) [ "$previous" != or: ] || publish "${line##* }" ;;
        # The ticket would name no relay. systemd starts the service again.
        "Warning: Failed to connect to the home relay") echo "$line"; kill $$; exit 1 ;;
        *) echo "$line" ;;
    esac
    previous=$line
done
