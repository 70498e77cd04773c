"""The two keys that sign a presence: the service's machine-bound identity, and the key of one activation."""

from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Annotated

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from .codec import decode, require

PROTECTOR_CONTEXT = "gamecult-provider-health-identity-v1"
KEY_BYTES = 32
IdentitySchema = Annotated[str, r"gamecult\.provider_health_identity\.private\.v1"]


@dataclass(frozen=True)
class Envelope:
    key: Annotated[str, "gamecult-provider-health-identity"]
    document_type: IdentitySchema
    payload: bytes
    stored_at: str
    schema: IdentitySchema


@dataclass(frozen=True)
class Identity:
    schema: IdentitySchema
    identity_id: str
    public_key: list[int]
    masked_seed: list[int]
    protector: Annotated[str, "linux_file_mode_machine_id_binding"]
    binding: str
    protector_version: Annotated[str, "v1"]
    assurance: Annotated[str, "os_installation_file_bound_cloneable_baseline"]
    created_at: Annotated[str, r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)"]
    nonce: list[int]


class Key:
    """An Ed25519 key whose ID and signatures are domain-separated."""

    def __init__(self, seed: bytes, id_domain: bytes, signature_domain: bytes) -> None:
        require(len(seed) == KEY_BYTES, f"a key has {len(seed)} bytes")
        self._private_key = Ed25519PrivateKey.from_private_bytes(seed)
        self._signature_domain = signature_domain
        self.public_key = self._private_key.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)
        self.identity_id = sha256(id_domain + self.public_key).hexdigest()

    def sign(self, purpose: str, payload: bytes) -> bytes:
        parts = [len(part).to_bytes(8, "big") + part for part in (purpose.encode(), payload)]
        return self._private_key.sign(self._signature_domain + b"".join(parts))


def activation_key(seed: bytes) -> Key:
    return Key(seed, b"idunn.runtime-activation.id.v1\0", b"idunn.runtime-activation.signature.v1\0")


def identity_key(key_file: bytes) -> Key:
    envelopes = decode(list[Envelope], key_file)
    require(len(envelopes) == 1, f"the key file has {len(envelopes)} records")
    identity = decode(Identity, envelopes[0].payload)
    require(len(identity.masked_seed) == len(identity.nonce) == KEY_BYTES, "the seed or the nonce has the wrong size")
    binding = f"{PROTECTOR_CONTEXT}:machine-id-sha256:{sha256(_machine_id()).hexdigest()}"
    require(identity.binding == binding, "the key file belongs to another machine")
    mask = sha256(f"gamecult-linux-service-seed-v1\0{PROTECTOR_CONTEXT}{binding}".encode()).digest()
    seed = bytes(left ^ right for left, right in zip(identity.masked_seed, mask, strict=True))
    key = Key(seed, b"gamecult.provider-health.identity.v1\0", b"gamecult.provider-health.signature.v1\0")
    require(key.public_key == bytes(identity.public_key), "the key file's seed does not match its public key")
    require(key.identity_id == identity.identity_id, "the key file's ID does not match its public key")
    return key


def _machine_id() -> bytes:
    try:
        machine_id = Path("/etc/machine-id").read_bytes().strip()
    except OSError:
        machine_id = Path("/var/lib/dbus/machine-id").read_bytes().strip()
    require(machine_id != b"", "the machine ID is empty")
    return machine_id
