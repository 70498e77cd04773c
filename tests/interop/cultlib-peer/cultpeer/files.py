"""Reads the CultCache files that root provides, and checks that no other user could have written them."""

import fcntl
import stat
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, BinaryIO

from .codec import decode, require

ANY_WRITE = 0o222
NON_OWNER_WRITE = 0o022


@dataclass(frozen=True)
class CatalogEntry:
    schema: str
    document_type: str
    version: str
    content_hash: str
    description: str
    compatible_schemas: list[str]
    members: list[object]


@dataclass(frozen=True)
class Record:
    key: str
    schema: str
    stored_at: str
    payload: bytes


@dataclass(frozen=True)
class Store:
    format: Annotated[str, r"cultcache\.store\.v1"]
    catalog: list[CatalogEntry]
    records: list[Record]


def require_root_owned(path: Path, file_type: int, forbidden_mode: int) -> None:
    require(path.is_absolute(), f"{path} is relative")
    status = path.lstat()
    require(status.st_uid == 0, f"{path} belongs to user {status.st_uid} instead of root")
    is_allowed = stat.S_IFMT(status.st_mode) == file_type and status.st_mode & forbidden_mode == 0
    require(is_allowed, f"{path} must not have the mode {stat.filemode(status.st_mode)}")


def lock_shared(path: Path, forbidden_mode: int) -> BinaryIO:
    """Locks a store until the result is closed."""
    lock_path = path.with_name(path.name + ".lock")
    require_root_owned(lock_path, stat.S_IFREG, forbidden_mode)
    lock = lock_path.open("rb")
    fcntl.flock(lock, fcntl.LOCK_SH)
    return lock


def read_record(path: Path, schema: str, key: str, forbidden_mode: int) -> bytes | None:
    """Returns the payload of a store's only record, or None if the store has no records."""
    require_root_owned(path, stat.S_IFREG, forbidden_mode)
    for directory in path.parents:
        require_root_owned(directory, stat.S_IFDIR, NON_OWNER_WRITE)
    with lock_shared(path, forbidden_mode):
        store = decode(Store, path.read_bytes())
    if not store.records:
        return None
    found = [(record.schema, record.key) for record in store.records]
    require(found == [(schema, key)], f"{path} has {found} instead of one {schema} with the key {key}")
    document_type = schema.rpartition(".")[0]
    types = [entry.document_type for entry in store.catalog if entry.schema == schema]
    require(types == [document_type], f"the catalog of {path} has the types {types} instead of {document_type}")
    return store.records[0].payload
