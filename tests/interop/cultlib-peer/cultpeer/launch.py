"""Loads and cross-checks the variables, descriptors and runtime bundle that Idunn starts a service with."""

import fcntl
import os
import stat
from pathlib import Path

from . import files, keys
from .codec import ContractError, decode, digest, require
from .records import Activation, Expected

FIRST_DESCRIPTOR = 3


class Launch:
    """The verified inputs of a routed, stateful service."""

    def __init__(self, target: str, health_contract: str) -> None:
        self.activation_key = keys.activation_key(_read_descriptor("gamecult-idunn-runtime-activation-key"))
        self.identity_key = keys.identity_key(_read_descriptor("gamecult-runtime-presence-identity"))
        expected_bytes = _read_bundle("expected.cc", "idunn.expected_incarnation.v2", target)
        activation_bytes = _read_bundle("activation.cc", "idunn.runtime_activation.v2", target)
        expected = decode(Expected, expected_bytes)
        activation = decode(Activation, activation_bytes)

        require(expected.target == target, f"the bundle is for the target {expected.target}")
        require(expected.health_contract == health_contract, f"the health contract is {expected.health_contract}")
        require(expected.signer == self.identity_key.identity_id, "expected.cc names another identity")
        require(expected.needs_lease, "expected.cc requires no lease")
        require(activation.expected == digest(expected_bytes), "activation.cc is for another expected.cc")
        require(activation.runtime == expected.runtime, "activation.cc names another runtime")
        require(activation.public_key == self.activation_key.public_key, "activation.cc has another key")
        require(activation.signer == self.activation_key.identity_id, "activation.cc names another signer")
        if expected.route is None:
            raise ContractError("expected.cc has no route")
        endpoint = f"{expected.route.transport}://{variable('GAMECULT_IDUNN_CANDIDATE_BIND')}"
        require(endpoint == expected.route.candidate, f"{endpoint} is not the route's {expected.route.candidate}")

        self.expected = expected
        self.route = expected.route
        self.instance = activation.instance
        self.lease_path = Path(variable("GAMECULT_IDUNN_PROCESS_WRITE_LEASE"))
        require(self.lease_path.is_absolute(), f"{self.lease_path} is relative")
        # These fields identify this process in a presence and in a lease.
        self.process_fields: list[str | None] = [
            target,
            digest(expected_bytes),
            expected.plan,
            expected.incarnation,
            expected.release,
            digest(activation_bytes),
            expected.generation,
            expected.state_contract,
            expected.runtime,
            activation.instance,
        ]


def variable(name: str) -> str:
    value = os.environ.get(name, "")
    require(value != "" and value == value.strip(), f"{name} is unset, empty or padded")
    return value


def _read_bundle(name: str, schema: str, target: str) -> bytes:
    bundle = Path(variable("GAMECULT_IDUNN_RUNTIME_BUNDLE"))
    files.require_root_owned(bundle, stat.S_IFDIR, files.ANY_WRITE)
    payload = files.read_record(bundle / name, schema, target, files.ANY_WRITE)
    if payload is None:
        raise ContractError(f"{name} has no record")
    return payload


def _read_descriptor(name: str) -> bytes:
    """Reads and closes a key that was passed as in sd_listen_fds(3)."""
    recipient = int(variable("LISTEN_PID"))
    # The first process of a PID namespace cannot know its PID on the host.
    is_host_pid = os.getpid() == 1 and recipient > 1
    require(recipient == os.getpid() or is_host_pid, f"LISTEN_PID is {recipient} instead of {os.getpid()}")
    names = variable("LISTEN_FDNAMES").split(":")
    require(variable("LISTEN_FDS") == str(len(names)), "LISTEN_FDS does not match LISTEN_FDNAMES")
    require(names.count(name) == 1, f"LISTEN_FDNAMES must contain {name} once")
    with os.fdopen(FIRST_DESCRIPTOR + names.index(name), "rb") as file:
        status = os.fstat(file.fileno())
        require(fcntl.fcntl(file, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY, f"{name} is open for writing")
        require(status.st_mode == stat.S_IFREG | 0o400, f"{name} has the mode {stat.filemode(status.st_mode)}")
        require(status.st_uid == status.st_gid == 0, f"{name} belongs to {status.st_uid}:{status.st_gid}, not to root")
        require(status.st_nlink == 1, f"{name} has {status.st_nlink} links instead of 1")
        return file.read()
