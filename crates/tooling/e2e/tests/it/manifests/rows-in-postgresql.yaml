# Replaces the scripts of guestbook.yaml with ones that add and list single rows.
apiVersion: v1
kind: ConfigMap
metadata: {name: web}
data:
  add: |
    #!/bin/sh
    printf 'Content-Type: text/plain\r\n\r\n'
    /usr/lib/postgresql/*/bin/psql -qAt -c "insert into visits values ($QUERY_STRING)" 2>&1 && echo stored
  list: |
    #!/bin/sh
    printf 'Content-Type: text/plain\r\n\r\n'
    /usr/lib/postgresql/*/bin/psql -qAt -c 'select id from visits' 2>&1 && echo end
