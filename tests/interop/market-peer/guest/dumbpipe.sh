#!/bin/sh
# Stands in for the dumbpipe of the bidder's image. It forwards nothing. Like the original, it prints the ticket
# without IP addresses only with -v, and after the full one.
[ "$1" = listen-tcp ] || exit 2
echo "dumbpipe connect-tcp ${ticket:?}withaddresses" >&2
case " $* " in
    *" -v "*) printf 'or:\ndumbpipe connect-tcp %s\n' "$ticket" >&2 ;;
esac
exec sleep infinity
