#!/bin/sh
# Stands in for the dumbpipe of the bidder's image. It prints a ticket as the original does, and forwards nothing.
[ "$1" = listen-tcp ] || exit 2
echo "dumbpipe connect-tcp ${ticket:?}" >&2
case " $* " in
    *" -v "*) printf 'or:\ndumbpipe connect-tcp %s\n' "$ticket" >&2 ;;
esac
exec sleep infinity
