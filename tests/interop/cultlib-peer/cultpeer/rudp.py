"""CultNet's reliable UDP, limited to small, ordered messages on the `schema` channel."""

import logging
import socket
import struct
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import IntEnum
from typing import NoReturn

from .codec import ContractError, require
from .messages import Address

# CultMesh's document servers, Odin among them, use this fixed connection ID.
CONNECTION_ID = 0x0D1D0002
MAGIC_AND_VERSION = b"CNR0\0"
HEADER = struct.Struct(">5s3B4I3HIBx")
RELIABLE_AND_ORDERED = 0b11
FRAGMENTED = 0b1000
ACK_MASK_BITS = 32
# This is less than a message with a presence, so that each peer must reassemble fragments.
FRAGMENT_BYTES = 900
MAX_DATAGRAM_BYTES = 65535
RESEND_SECONDS = 0.1
IDLE_SECONDS = 15

log = logging.getLogger(__name__)


class Kind(IntEnum):
    CONNECT = 1
    ACCEPT = 2
    DATA = 3
    ACK = 4
    PING = 5
    PONG = 6
    DISCONNECT = 7

    def is_reliable(self) -> bool:
        return self in (Kind.CONNECT, Kind.ACCEPT, Kind.DATA)

    def channel(self) -> bytes:
        return b"schema" if self is Kind.DATA else b"control"


@dataclass
class Packet:
    kind: Kind
    payload: bytes = b""
    sequence: int = 0
    ack: int = 0
    ack_mask: int = 0
    fragment_id: int = 0
    fragment_index: int = 0
    fragment_count: int = 0

    def encode(self) -> bytes:
        channel = self.kind.channel()
        flags = RELIABLE_AND_ORDERED if self.kind.is_reliable() else 0
        if self.fragment_count > 0:
            flags |= FRAGMENTED
        header = HEADER.pack(
            MAGIC_AND_VERSION,
            self.kind,
            flags,
            HEADER.size + len(channel),
            CONNECTION_ID,
            self.sequence,
            self.ack,
            self.ack_mask,
            self.fragment_id,
            self.fragment_index,
            self.fragment_count,
            len(self.payload),
            len(channel),
        )
        return header + channel + self.payload

    @staticmethod
    def decode(datagram: bytes) -> "Packet":
        try:
            _, kind, _, payload_start, _, *numbers, _, _ = HEADER.unpack_from(datagram)
            packet = Packet(Kind(kind), datagram[payload_start:], *numbers)
        except (struct.error, ValueError) as error:
            raise ContractError(f"invalid packet: {error}") from error
        # Encoding again checks the fields that were skipped above.
        require(packet.encode() == datagram, f"unexpected packet header {datagram[:payload_start]!r}")
        if packet.fragment_count > 0:
            require(packet.fragment_id != 0 and packet.fragment_index < packet.fragment_count, "invalid fragment")
        return packet


class Session:
    """One side of a connection."""

    def __init__(self, udp: socket.socket, peer: Address) -> None:
        self.unacknowledged: dict[int, bytes] = {}
        self.last_received_at = time.monotonic()
        # The sequence number of the peer's CONNECT or ACCEPT.
        self.peer_start: int | None = None
        self._udp = udp
        self._peer = peer
        self._last_sent = 0
        self._last_delivered = 0
        self._last_resent_at = time.monotonic()
        self._last_fragment_id = 0
        self._partial_message = b""

    def send(self, packet: Packet) -> None:
        packet.ack = packet.ack or self._last_delivered
        if packet.kind.is_reliable():
            self._last_sent += 1
            packet.sequence = self._last_sent
            self.unacknowledged[packet.sequence] = packet.encode()
        self._udp.sendto(packet.encode(), self._peer)

    def send_message(self, message: bytes) -> None:
        if len(message) <= FRAGMENT_BYTES:
            self.send(Packet(Kind.DATA, message))
            return
        self._last_fragment_id = self._last_fragment_id % 0xFFFF + 1
        starts = range(0, len(message), FRAGMENT_BYTES)
        for index, start in enumerate(starts):
            packet = Packet(Kind.DATA, message[start : start + FRAGMENT_BYTES])
            packet.fragment_id = self._last_fragment_id
            packet.fragment_index = index
            packet.fragment_count = len(starts)
            self.send(packet)

    def resend_if_due(self) -> None:
        if time.monotonic() - self._last_resent_at >= RESEND_SECONDS:
            self._last_resent_at = time.monotonic()
            for datagram in self.unacknowledged.values():
                self._udp.sendto(datagram, self._peer)

    def receive(self, packet: Packet) -> bytes | None:
        """Returns the message that this packet completes."""
        self.last_received_at = time.monotonic()
        self.unacknowledged.pop(packet.ack, None)
        for bit in range(ACK_MASK_BITS):
            if packet.ack_mask & (1 << bit):
                self.unacknowledged.pop(packet.ack - 1 - bit, None)
        if packet.kind is Kind.PING:
            self.send(Packet(Kind.PONG, packet.payload))
        elif self.peer_start is None and packet.kind in (Kind.CONNECT, Kind.ACCEPT):
            self.peer_start = packet.sequence
            self._last_delivered = packet.sequence
            if packet.kind is Kind.CONNECT:
                self.send(Packet(Kind.ACCEPT))
        elif self.peer_start is not None and packet.kind is Kind.DATA:
            return self._receive_data(packet)
        return None

    def _receive_data(self, packet: Packet) -> bytes | None:
        # A packet that arrives early is not acknowledged, so the peer sends it again.
        if packet.sequence > self._last_delivered + 1:
            return None
        self.send(Packet(Kind.ACK, ack=packet.sequence))
        if packet.sequence <= self._last_delivered:
            return None
        self._last_delivered = packet.sequence
        self._partial_message += packet.payload
        if packet.fragment_index + 1 < packet.fragment_count:
            return None
        message = self._partial_message
        self._partial_message = b""
        return message


def serve(udp: socket.socket, respond: Callable[[bytes], bytes]) -> NoReturn:
    """Answers each message that arrives on a bound socket."""
    sessions: dict[Address, Session] = {}
    udp.settimeout(RESEND_SECONDS)
    while True:
        for peer, session in list(sessions.items()):
            session.resend_if_due()
            if time.monotonic() - session.last_received_at > IDLE_SECONDS:
                del sessions[peer]
        try:
            datagram, peer = udp.recvfrom(MAX_DATAGRAM_BYTES)
            packet = Packet.decode(datagram)
        except TimeoutError:
            continue
        except ContractError as error:
            log.warning("dropped a datagram: %s", error)
            continue
        if packet.kind is Kind.DISCONNECT:
            sessions.pop(peer, None)
        elif packet.kind is Kind.CONNECT and (peer not in sessions or sessions[peer].peer_start != packet.sequence):
            sessions[peer] = Session(udp, peer)
        if peer in sessions:
            message = sessions[peer].receive(packet)
            if message is not None:
                sessions[peer].send_message(respond(message))


def exchange(server: Address, message: bytes, *, timeout_seconds: float, reply_seconds: float) -> bytes | None:
    """Sends a message in a new session. Returns None if no reply follows the acknowledgement in `reply_seconds`."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.connect(server)
        udp.settimeout(RESEND_SECONDS)
        session = Session(udp, server)
        replies: list[bytes] = []

        def receive_until(is_done: Callable[[], bool], seconds: float) -> None:
            deadline = time.monotonic() + seconds
            while not is_done():
                if time.monotonic() > deadline:
                    raise TimeoutError(f"{server} did not respond in {seconds} s")
                session.resend_if_due()
                with suppress(TimeoutError):
                    reply = session.receive(Packet.decode(udp.recv(MAX_DATAGRAM_BYTES)))
                    if reply is not None:
                        replies.append(reply)

        session.send(Packet(Kind.CONNECT))
        receive_until(lambda: session.peer_start is not None, timeout_seconds)
        session.send_message(message)
        receive_until(lambda: bool(replies) or not session.unacknowledged, timeout_seconds)
        with suppress(TimeoutError):
            receive_until(lambda: bool(replies), reply_seconds)
        session.send(Packet(Kind.DISCONNECT))
        return replies[0] if replies else None
