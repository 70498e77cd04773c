#!/usr/bin/python3 -B
"""A service that appends lines to a journal while it holds Idunn's write lease."""

import argparse
import logging
import signal
import socket
import sys
import time
from collections.abc import Callable
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from threading import Thread

from cultpeer import odin, rudp
from cultpeer.codec import ContractError, pack, require
from cultpeer.journal import Journal
from cultpeer.launch import Launch
from cultpeer.messages import ERROR, Message, parse_address, parse_message
from cultpeer.presence import Presence
from cultpeer.records import Capability, Route

LEASE_POLL_SECONDS = 0.05
CONTENT_TYPE = "application/msgpack"

log = logging.getLogger("logbook")


class Logbook:
    """Answers Idunn's challenges and the clients' writes."""

    def __init__(self, presence: Presence) -> None:
        self._presence = presence
        self._journal: Journal | None = None

    def activate(self, state_root: Path) -> None:
        """Waits for the lease, and then opens the state."""
        last_reason = ""
        while True:
            try:
                lease = self._presence.acquire_lease()
                break
            except ContractError as error:
                if str(error) != last_reason:
                    last_reason = str(error)
                    log.info("waiting for the lease: %s", error)
                time.sleep(LEASE_POLL_SECONDS)
        self._journal = Journal(state_root / "journal", lease.instance)
        self._presence.is_active.set()
        log.info("acquired the lease with the epoch %d", lease.epoch)

    def respond(self, data: bytes) -> Message:
        try:
            request = parse_message(data)
            if request["schemaVersion"] == "logbook.append.v1":
                return {"schemaVersion": "logbook.line.v1", "line": self._append(request.get("text"))}
            return self._presence.answer_challenge(request)
        except ContractError as error:
            return {"schemaVersion": ERROR, "error": str(error)}

    def _append(self, text: object) -> str:
        if not isinstance(text, str) or not text.isprintable():
            raise ContractError("the text must be one printable line")
        if self._journal is None:
            raise ContractError("the service is warming")
        self._presence.check_lease()
        return self._journal.append(text)


class HttpServer(ThreadingTCPServer):
    """Unlike `http.server.HTTPServer`, this does not look up its address in DNS."""

    allow_reuse_address = True
    daemon_threads = True


def listen(route: Route, respond: Callable[[bytes], Message]) -> None:
    """Serves the route's transport in the background."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self) -> None:
            if self.path not in ("/cultnet/snapshot", "/lines") or self.headers["Content-Type"] != CONTENT_TYPE:
                self.send_error(HTTPStatus.BAD_REQUEST)
                return
            response = respond(self.rfile.read(int(self.headers["Content-Length"])))
            body = pack(response)
            is_error = response["schemaVersion"] == ERROR
            self.send_response_only(HTTPStatus.SERVICE_UNAVAILABLE if is_error else HTTPStatus.OK)
            self.send_header("Content-Type", CONTENT_TYPE)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    address = parse_address(route.candidate)
    if route.transport == "rudp":
        udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        udp.bind(address)
        Thread(target=lambda: rudp.serve(udp, lambda data: pack(respond(data))), daemon=True).start()
    else:
        require(route.transport == "http", f"logbook cannot serve {route.transport}")
        Thread(target=HttpServer(address, Handler).serve_forever, daemon=True).start()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--state-root", type=Path, required=True)
    arguments = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    # The first process of a PID namespace ignores a signal for which it has no handler.
    signal.signal(signal.SIGTERM, lambda _signal, _frame: sys.exit())

    launch = Launch("logbook", "logbook.health.v1")
    presence = Presence(launch, Capability("logbook.lines", "logbook.line.v1", "v1", capacity=1))
    logbook = Logbook(presence)
    odin_address = odin.find_address(launch.expected)
    if odin_address is None:
        listen(launch.route, logbook.respond)
        logbook.activate(arguments.state_root)
        while True:
            time.sleep(1)
    else:
        # Like CodexConnector, answer no challenge while warming. The lease must name the published presence.
        odin.publish_once(presence, odin_address)
        logbook.activate(arguments.state_root)
        listen(launch.route, logbook.respond)
        odin.publish_forever(presence, odin_address)


if __name__ == "__main__":
    main()
