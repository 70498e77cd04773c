"""Signs presences, and holds the write lease that Idunn grants for one of them."""

import threading
import time
from collections import deque
from contextlib import ExitStack
from dataclasses import astuple
from typing import BinaryIO

from . import files
from .codec import ContractError, decode, digest, pack, require
from .launch import Launch
from .messages import SNAPSHOT_REQUEST, SNAPSHOT_RESPONSE, Message, document
from .records import Capability, Lease

PRESENCE_SCHEMA = "gamecult.runtime_presence_health.v2"
ACTIVATION_PURPOSE = "gamecult.runtime_presence.activation-proof.v1"
LEASE_SCHEMA = "idunn.process_write_lease.v1"
# A lease must name one of this many latest warming presences.
WARMING_HISTORY = 64
MAX_DETAIL_BYTES = 512


class Presence:
    """The health of this process: warming until `is_active` is set, which needs the lease. Thread-safe."""

    def __init__(self, launch: Launch, capability: Capability) -> None:
        self.launch = launch
        self.is_active = threading.Event()
        self._capability = capability
        self._mutex = threading.Lock()
        self._sequence = 0
        self._warming_digests: deque[str] = deque(maxlen=WARMING_HISTORY)
        self._lease: bytes | None = None
        self._lease_lock: BinaryIO | None = None

    def acquire_lease(self) -> Lease:
        """Takes the lease and keeps its lock until the process exits, even if Idunn revokes the lease."""
        # The lock file need not exist before the first lease.
        self._read_lease()
        with ExitStack() as cleanup:
            lock = cleanup.enter_context(files.lock_shared(self.launch.lease_path, files.NON_OWNER_WRITE))
            payload = self._read_lease()
            lease = decode(Lease, payload)
            require(lease.process_fields() == self.launch.process_fields, "the lease names another process")
            with self._mutex:
                require(lease.warming_presence in self._warming_digests, "the lease names no recent warming presence")
            self._lease = payload
            self._lease_lock = lock
            cleanup.pop_all()
        return lease

    def check_lease(self) -> str:
        """Checks that the lease on disk is the one that this process acquired, and returns its digest."""
        payload = self._read_lease()
        require(payload == self._lease, "this process does not hold the lease")
        return digest(payload)

    def answer_challenge(self, request: Message) -> Message:
        require(request["schemaVersion"] == SNAPSHOT_REQUEST, "the message is not a snapshot request")
        unknown = request.keys() - {"schemaVersion", "messageId", "schemaIds", "recordKeys"}
        require(not unknown, f"the challenge has the unknown fields {unknown}")
        message_id = request.get("messageId")
        is_valid_id = isinstance(message_id, str) and message_id != "" and message_id == message_id.strip()
        require(is_valid_id, "the challenge has no valid messageId")
        for name, needed in [("schemaIds", PRESENCE_SCHEMA), ("recordKeys", self.launch.expected.target)]:
            selection = request.get(name)
            if selection is not None:
                require(isinstance(selection, list) and needed in selection, f"{name} does not contain {needed}")
        presence = self.sign(f"route-observation:{message_id}")
        return {"schemaVersion": SNAPSHOT_RESPONSE, "messageId": message_id, "documents": [presence]}

    def sign(self, detail: str) -> Message:
        """Returns a new presence as a CultNet document. An active process that lost its lease cannot sign."""
        launch = self.launch
        with self._mutex:
            is_active = self.is_active.is_set()
            self._sequence += 1
            fields = [
                PRESENCE_SCHEMA,
                *launch.process_fields,
                launch.route.candidate,
                [astuple(self._capability)],
                launch.expected.health_contract,
                "active" if is_active else "warming",
                detail.encode()[:MAX_DETAIL_BYTES].decode(errors="ignore"),
                self.check_lease() if is_active else None,
                launch.identity_key.identity_id,
                self._sequence,
                time.time_ns() // 1_000_000,
                "ed25519",
            ]
            unsigned = pack([*fields, b"", launch.activation_key.identity_id, b""])
            identity_signature = launch.identity_key.sign(PRESENCE_SCHEMA, unsigned)
            activation_signature = launch.activation_key.sign(ACTIVATION_PURPOSE, unsigned)
            payload = pack([*fields, identity_signature, launch.activation_key.identity_id, activation_signature])
            if not is_active:
                self._warming_digests.append(digest(payload))
        return document(PRESENCE_SCHEMA, launch.expected.target, payload) | {
            "sourceRuntimeId": launch.expected.runtime,
            "sourceAgentId": launch.identity_key.identity_id,
            "sourceRole": "runtime-presence-health-publisher",
            "tags": ["cultnet.transport.rudp.v0", "runtime-presence"],
        }

    def _read_lease(self) -> bytes:
        launch = self.launch
        try:
            payload = files.read_record(launch.lease_path, LEASE_SCHEMA, launch.expected.target, files.NON_OWNER_WRITE)
        except FileNotFoundError as error:
            raise ContractError(f"{error.filename} does not exist") from error
        if payload is None:
            raise ContractError("the lease file has no record")
        return payload
