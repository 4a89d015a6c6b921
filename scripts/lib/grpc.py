"""A minimal gRPC client that sends a burst of calls or messages in one write, so that the server's work does not depend on timing."""

import io
import socket
import struct
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

DATA, HEADERS, SETTINGS, WINDOW_UPDATE = 0, 1, 4, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
FIRST_DYNAMIC_INDEX = 62
INITIAL_WINDOW_SIZE = 4


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number: int, value: bytes | int) -> bytes:
    """One field of a protobuf message."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def read_varint(reader: io.BytesIO) -> int:
    byte = reader.read(1)[0]
    return byte if byte < 128 else byte & 127 | read_varint(reader) << 7


def fields(message: bytes) -> defaultdict[int, list[Any]]:
    """The values of a protobuf message by field number. They are bytes or numbers."""
    values: defaultdict[int, list[Any]] = defaultdict(list)
    reader = io.BytesIO(message)
    while reader.tell() < len(message):
        number, wire_type = divmod(read_varint(reader), 8)
        assert wire_type in (0, 2), f"field {number} has the wire type {wire_type}"
        value = read_varint(reader)
        values[number].append(value if wire_type == 0 else reader.read(value))
    return values


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


class Caller:
    """Calls one method on one connection."""

    def __init__(self, server: socket.socket, path: bytes) -> None:
        self.server = server
        self.stream = -1
        self.headers = {b":path": path, b":authority": b"localhost", b"content-type": b"application/grpc", b"te": b"trailers"}
        settings = struct.pack(">HI", INITIAL_WINDOW_SIZE, 1 << 30)
        server.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, settings) + frame(WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4)))

    def head(self) -> bytes:
        """As with etcd's client, only the first call spells out its headers."""
        post_http = b"\x83\x86"
        if self.stream == 1:
            return post_http + b"".join(b"\x40%c%s%c%s" % (len(name), name, len(value), value) for name, value in self.headers.items())
        return post_http + bytes(0x80 | FIRST_DYNAMIC_INDEX + n for n in reversed(range(len(self.headers))))

    def call(self, requests: list[bytes]) -> list[bytes]:
        """Returns the responses in order. That of a failed call is empty. The requests together must have less than 64 KiB."""
        responses: dict[int, bytes] = {}
        burst = b""
        for request in requests:
            self.stream += 2
            responses[self.stream] = b""
            burst += frame(HEADERS, END_HEADERS, self.stream, self.head()) + frame(DATA, END_STREAM, self.stream, len(request).to_bytes(5) + request)
        self.server.sendall(burst)

        waiting = len(requests)
        while waiting:
            kind, flags, stream, payload = self.receive()
            if kind == DATA:
                responses[stream] += payload
            elif kind == HEADERS and flags & END_STREAM:
                waiting -= 1
        return [response[5:] for response in responses.values()]

    def receive(self) -> tuple[int, int, int, bytes]:
        """The kind, flags, stream, and payload of the next frame."""
        length, kind, flags, stream = struct.unpack(">3sBBI", self.server.recv(9, socket.MSG_WAITALL))
        payload = self.server.recv(int.from_bytes(length), socket.MSG_WAITALL)
        if kind == SETTINGS and not flags & ACK:
            self.server.sendall(frame(SETTINGS, ACK, 0, b""))
        return kind, flags, stream, payload


class Stream(Caller):
    """One call that streams in both directions. Its requests together must have less than 64 KiB."""

    def __init__(self, server: socket.socket, path: bytes) -> None:
        super().__init__(server, path)
        self.stream = 1
        server.sendall(frame(HEADERS, END_HEADERS, self.stream, self.head()))
        self.responses = self.each_response()

    def send(self, requests: list[bytes]) -> None:
        self.server.sendall(b"".join(frame(DATA, 0, self.stream, len(request).to_bytes(5) + request) for request in requests))

    def each_response(self) -> Iterator[bytes]:
        data = b""
        while True:
            kind, flags, _, payload = self.receive()
            if kind == HEADERS and flags & END_STREAM:
                return
            data += payload if kind == DATA else b""
            while len(data) >= (end := 5 + int.from_bytes(data[1:5])):
                yield data[5:end]
                data = data[end:]
