"""The records that Idunn gives to a service, with their fields in wire order."""

from collections.abc import Sequence
from dataclasses import astuple, dataclass
from typing import Annotated

from .codec import require

Identifier = Annotated[str, r"(?!\s)[^\x00-\x1f\x7f-\x9f]{1,256}(?<!\s)"]
Endpoint = Annotated[str, r"(?!\s)[^\x00-\x1f\x7f-\x9f]{1,2048}(?<!\s)"]
Digest = Annotated[str, "sha256-[0-9a-f]{64}"]
Positive = Annotated[int, "[1-9][0-9]*"]
# A host name with a dot, an owner and a name: at most 256 characters, and no segment `.` or `..`.
Repository = Annotated[str, r"(?a)(?!.{257})(?!(.*/)?\.\.?(/|$))[\w-]*\.[\w.-]*(/[\w.-]+){2,}"]
EXTERNAL = "external-operator-binding"
MAX_LIST_LENGTH = 256


@dataclass(frozen=True)
class Route:
    route_id: Identifier
    transport: Annotated[str, "http|tcp|rudp"]
    stable: Endpoint
    candidate: Endpoint

    def __post_init__(self) -> None:
        scheme = f"{self.transport}://"
        require(self.stable != self.candidate, "the route's endpoints are equal")
        require(self.stable.replace("https://", "http://").startswith(scheme), f"{self.stable} is not {scheme}")
        require(self.candidate.startswith(scheme), f"{self.candidate} is not {scheme}")


@dataclass(frozen=True)
class Capability:
    name: Identifier
    schema: Identifier
    compatibility: Identifier
    capacity: Positive


@dataclass(frozen=True)
class Dependency:
    kind: Annotated[str, f"bootstrap|required|optional|shared-infrastructure|private|{EXTERNAL}"]
    name: Identifier
    schema: Identifier
    compatibility: Identifier
    capacity: Positive
    startup: Annotated[str, "before-start|before-promotion"]
    provider: Identifier | None
    authority: Identifier | None
    provider_digest: Digest | None
    endpoint: Endpoint | None

    def __post_init__(self) -> None:
        if self.kind == "bootstrap":
            require(self.startup == "before-start", f"the bootstrap dependency {self.name} is not before-start")
        if self.provider is None:
            is_consistent = self.authority is None and self.provider_digest is None and self.endpoint is None
        elif self.kind == EXTERNAL:
            is_consistent = self.authority == EXTERNAL and self.provider_digest is None and self.endpoint is not None
        else:
            is_consistent = self.authority == "managed-incarnation" and self.provider_digest is not None
        require(is_consistent, f"the provider's fields are inconsistent: {self}")


@dataclass(frozen=True)
class Expected:
    schema: Annotated[str, r"idunn\.expected_incarnation\.v2"]
    target: Identifier
    plan: Digest
    incarnation: Identifier
    release: Digest
    repository: Repository
    revision: Annotated[str, "[0-9a-f]{40}"]
    recipe: Digest
    runtime: Identifier
    signer: Identifier
    health_contract: Identifier
    artifact: Digest
    generation: Identifier | None
    state_contract: Digest | None
    needs_lease: bool
    route: Route | None
    capabilities: list[Capability]
    dependencies: list[Dependency]

    def __post_init__(self) -> None:
        has_state = self.generation is not None
        require(has_state == (self.state_contract is not None), "a state needs both a generation and a contract")
        require(has_state or not self.needs_lease, "a lease needs a state")
        _require_sorted(self.capabilities)
        _require_sorted(self.dependencies)


@dataclass(frozen=True)
class Activation:
    schema: Annotated[str, r"idunn\.runtime_activation\.v2"]
    expected: Digest
    runtime: Identifier
    instance: Digest
    signer: Identifier
    public_key: bytes
    issued_at_millis: Positive
    issuer: Identifier
    algorithm: Annotated[str, "ed25519"]
    signature: bytes

    def __post_init__(self) -> None:
        require(len(self.signature) == 64, "the activation's signature does not have 64 bytes")


@dataclass(frozen=True)
class Lease:
    schema: Annotated[str, r"idunn\.process_write_lease\.v1"]
    target: Identifier
    expected: Digest
    plan: Digest
    incarnation: Identifier
    release: Digest
    activation: Digest
    generation: Identifier
    state_contract: Digest
    runtime: Identifier
    instance: Digest
    warming_presence: Digest
    epoch: Positive
    issued_at_millis: Positive

    def process_fields(self) -> list[str | None]:
        """Returns the fields that identify the holder. A presence has the same ones in the same order."""
        return list(astuple(self)[1:-3])


def _require_sorted(items: Sequence[Capability | Dependency]) -> None:
    keys = [(item.name, item.schema, item.compatibility) for item in items]
    require(len(keys) <= MAX_LIST_LENGTH, f"a list has {len(keys)} capabilities")
    require(keys == sorted(set(keys)), f"{keys} is unsorted or has duplicates")
