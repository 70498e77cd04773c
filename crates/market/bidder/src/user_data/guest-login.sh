#!/bin/sh
# Usage: guest-login.sh [login | token AUDIENCE]
[ $# -gt 0 ] || set -- login
exec /usr/local/bin/socialweb-guest-agent "$@"
