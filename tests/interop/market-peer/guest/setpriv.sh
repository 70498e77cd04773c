#!/bin/sh
# Stands in for setpriv in a sandbox, which has only one user.
while [ "${1#-}" != "$1" ]; do
    case $1 in --reuid | --regid) shift ;; esac
    shift
done
exec "$@"
