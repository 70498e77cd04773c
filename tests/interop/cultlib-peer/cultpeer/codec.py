"""Strict MessagePack decoding into dataclasses, whose fields are the elements of an array."""

import dataclasses
import hashlib
import re
from typing import Annotated, TypeVar, cast, get_args, get_origin

import msgpack

T = TypeVar("T")


class ContractError(Exception):
    """An input that CultLib would reject."""


def require(condition: bool, problem: str) -> None:
    if not condition:
        raise ContractError(problem)


def pack(value: object) -> bytes:
    return bytes(msgpack.packb(value))


def unpack(data: bytes) -> object:
    try:
        return cast(object, msgpack.unpackb(data))
    except ValueError as error:
        raise ContractError(f"invalid MessagePack: {error!r}") from error


def digest(data: bytes) -> str:
    return "sha256-" + hashlib.sha256(data).hexdigest()


def decode(shape: type[T], data: bytes) -> T:
    """Decodes a value. Digests cover the bytes, so only the shortest encoding is valid."""
    value = unpack(data)
    require(pack(value) == data, f"{shape.__name__} is not canonical MessagePack")
    return cast(T, _convert(shape, value, shape.__name__))


def _convert(shape: object, value: object, path: str) -> object:
    """Checks a value against a type. `Annotated` adds a pattern that the value must match as text."""
    arguments = get_args(shape)
    if get_origin(shape) is Annotated:
        base, pattern = arguments
        require(re.fullmatch(pattern, str(value)) is not None, f"{path} is {value!r}, which does not match {pattern}")
        return _convert(base, value, path)
    if type(None) in arguments:
        return None if value is None else _convert(arguments[0], value, path)
    if isinstance(value, list) and get_origin(shape) is list:
        return [_convert(arguments[0], item, path) for item in value]
    if isinstance(value, list) and isinstance(shape, type) and dataclasses.is_dataclass(shape):
        fields = dataclasses.fields(shape)
        require(len(value) == len(fields), f"{path} has {len(value)} fields instead of {len(fields)}")
        pairs = zip(fields, value, strict=True)
        return shape(*(_convert(field.type, item, f"{path}.{field.name}") for field, item in pairs))
    require(shape is object or type(value) is shape, f"{path} is {type(value).__name__} instead of {shape}")
    return value
