"""The web app queues orders in Redis, and the worker stores them in PostgreSQL.

No command retries a connection, so one that starts before its databases exits.
"""

import os
import signal
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg2
import redis

VERSION = "version 1"

cache = redis.Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)


def query(statement: str, *parameters: str) -> list[str]:
    """Commits a statement, and returns the first column of its result."""
    with closing(psycopg2.connect(os.environ["DATABASE_URL"])) as connection, connection, connection.cursor() as cursor:
        cursor.execute(statement, parameters)
        return [row[0] for row in cursor] if cursor.description else []


def summary() -> str:
    items = ",".join(query("select item from orders order by id"))
    return f"stored [{items}], received {cache.get('received') or 0}"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path == "/version":
            self.respond(VERSION)
        elif self.path == "/url":
            self.respond(os.environ["PUBLIC_URL"])
        else:
            self.respond(summary())

    def do_PUT(self) -> None:
        cache.incr("received")
        cache.rpush("orders", self.rfile.read(int(self.headers["Content-Length"])))
        self.respond("queued")

    def respond(self, text: str) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(text.encode())


def main(command: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    if command == "migrate":
        query(Path("schema.sql").read_text())
        print(f"migrated to {VERSION}")
        return
    print(f"{command} of {VERSION}: {summary()}", flush=True)
    if command == "web":
        ThreadingHTTPServer(("0.0.0.0", 8000), Handler).serve_forever()
    elif command == "worker":
        while True:
            _, item = cache.blpop("orders")
            query("insert into orders (item) values (%s)", item)


if __name__ == "__main__":
    main(sys.argv[1])
