"""Publishes presences to the Odin that Idunn selected as the service's dependency."""

import logging
import time
import uuid
from typing import NoReturn

from . import rudp
from .codec import ContractError, pack, require
from .messages import DOCUMENT_PUT, ERROR, Address, parse_address, parse_message
from .presence import Presence
from .records import Expected

RENDEZVOUS = ("odin.verse-rendezvous", "odin.verse-topology.v1", "v1")
INTERVAL_SECONDS = 0.5

log = logging.getLogger(__name__)


def find_address(expected: Expected) -> Address | None:
    """Returns None if the service does not depend on Odin."""
    for dependency in expected.dependencies:
        if (dependency.name, dependency.schema, dependency.compatibility) == RENDEZVOUS:
            if dependency.endpoint is None or not dependency.endpoint.startswith("rudp://"):
                raise ContractError(f"Odin's endpoint is {dependency.endpoint} instead of an rudp:// address")
            return parse_address(dependency.endpoint)
    return None


def publish_forever(presence: Presence, odin: Address) -> NoReturn:
    while True:
        publish_once(presence, odin)
        time.sleep(INTERVAL_SECONDS)


def publish_once(presence: Presence, odin: Address) -> None:
    """Retries until Odin accepts a presence."""
    while True:
        state = "active" if presence.is_active.is_set() else "warming"
        try:
            _publish(presence, odin)
        except (ContractError, OSError) as error:
            log.warning("cannot publish to Odin: %s", error)
            time.sleep(INTERVAL_SECONDS)
        else:
            log.info("Odin accepted the %s presence of %s", state, presence.launch.instance)
            return


def _publish(presence: Presence, odin: Address) -> None:
    put = {"schemaVersion": DOCUMENT_PUT, "messageId": str(uuid.uuid4()), "document": presence.sign("heartbeat")}
    # Odin must reply only if it refuses the presence.
    reply = rudp.exchange(odin, pack(put), timeout_seconds=5, reply_seconds=0.5)
    if reply is not None:
        response = parse_message(reply)
        require(response["schemaVersion"] != ERROR, f"Odin refused the presence: {response.get('error')}")
