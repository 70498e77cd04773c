"""CultNet messages, which are MessagePack maps."""

from datetime import UTC, datetime
from urllib.parse import urlsplit

from .codec import ContractError, unpack

Message = dict[str, object]
Address = tuple[str, int]

SNAPSHOT_REQUEST = "cultnet.snapshot_request.v0"
SNAPSHOT_RESPONSE = "cultnet.snapshot_response_raw.v0"
DOCUMENT_PUT = "cultnet.document_put_raw.v0"
ERROR = "cultnet.error.v0"


def parse_message(data: bytes) -> Message:
    message = unpack(data)
    if not isinstance(message, dict) or "schemaVersion" not in message:
        raise ContractError("a message must be a map with a schemaVersion")
    return message


def document(schema: str, key: str, payload: bytes) -> Message:
    return {
        "schemaId": schema,
        "recordKey": key,
        "storedAt": datetime.now(UTC).isoformat(),
        "payloadEncoding": "messagepack",
        "payload": payload,
    }


def parse_address(endpoint: str) -> Address:
    url = urlsplit(endpoint)
    if url.hostname is None or url.port is None:
        raise ContractError(f"{endpoint} lacks a host or a port")
    return url.hostname, url.port
