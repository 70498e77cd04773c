#!/usr/bin/python3 -B
"""Writes to logbook until it is killed, and prints each line that the service acknowledges."""

import argparse
import itertools
import os
import sys
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException

from cultpeer import rudp
from cultpeer.codec import pack
from cultpeer.messages import ERROR, parse_address, parse_message

TIMEOUT_SECONDS = 2
INTERVAL_SECONDS = 0.02


def send(endpoint: str, request: bytes) -> bytes:
    address = parse_address(endpoint)
    if endpoint.startswith("rudp://"):
        reply = rudp.exchange(address, request, timeout_seconds=TIMEOUT_SECONDS, reply_seconds=TIMEOUT_SECONDS)
        if reply is None:
            raise TimeoutError("the service did not reply")
        return reply
    with closing(HTTPConnection(*address, timeout=TIMEOUT_SECONDS)) as connection:
        connection.request("POST", "/lines", request, {"Content-Type": "application/msgpack"})
        return connection.getresponse().read()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("endpoint", help="http://HOST:PORT or rudp://HOST:PORT")
    arguments = parser.parse_args()
    for number in itertools.count():
        time.sleep(INTERVAL_SECONDS)
        request = pack({"schemaVersion": "logbook.append.v1", "text": f"write-{os.getpid()}-{number}"})
        try:
            response = parse_message(send(arguments.endpoint, request))
        except (OSError, HTTPException) as error:
            print(f"write {number} failed: {error!r}", file=sys.stderr)
            continue
        if response["schemaVersion"] == ERROR:
            print(f"write {number} was refused: {response['error']}", file=sys.stderr)
        else:
            # One system call, so that a kill leaves no partial line.
            os.write(sys.stdout.fileno(), f"{response['line']}\n".encode())


if __name__ == "__main__":
    main()
