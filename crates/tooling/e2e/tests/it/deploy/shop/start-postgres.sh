set -e
PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
if [ ! -d "$PGDATA" ]; then
    initdb --auth=md5 --pwfile=<(echo "$POSTGRES_PASSWORD")
    echo 'host all all all md5' >> "$PGDATA/pg_hba.conf"
fi
exec postgres -c listen_addresses=0.0.0.0 -c unix_socket_directories=/tmp -c shared_buffers=16MB
