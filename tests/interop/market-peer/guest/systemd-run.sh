#!/bin/sh
# Stands in for systemd-run in a sandbox. Options must have the form --NAME or --NAME=VALUE.
while [ "${1#-}" != "$1" ]; do shift; done
"$@" < /dev/null > /dev/console 2>&1 &
