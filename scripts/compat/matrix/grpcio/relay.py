"""The relay for gRPC's C library. ../libraries.py describes its arguments, input, and output."""

import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import grpc  # type: ignore[import]

OUTPUT = threading.Lock()


def answer(line: str) -> None:
    with OUTPUT:
        print(line, flush=True)


def connect(endpoints: str, ca: str | None = None) -> grpc.Channel:
    target, tls_options = endpoints, []
    if "," in endpoints:
        # The library would look for the whole list among the names of the server's certificate.
        target, tls_options = f"ipv4:{endpoints}", [("grpc.ssl_target_name_override", endpoints.split(":")[0])]
    if not ca:
        return grpc.insecure_channel(target)
    return grpc.secure_channel(target, grpc.ssl_channel_credentials(Path(ca).read_bytes()), tls_options)


def put(channel: grpc.Channel, request: bytes) -> None:
    try:
        response = channel.unary_unary("/etcdserverpb.KV/Put")(request, timeout=5)
        answer(f"put ok {response.hex()}")
    except grpc.RpcError as error:
        answer(f"put error {error.code().name} {error.details()!r}")


def watch(channel: grpc.Channel, request: bytes) -> None:
    ended = threading.Event()

    def requests() -> Iterator[bytes]:
        yield request
        ended.wait()

    try:
        for response in channel.stream_stream("/etcdserverpb.Watch/Watch")(requests()):
            answer(f"watch ok {response.hex()}")
        answer("watch error the stream has ended")
    except grpc.RpcError as error:
        answer(f"watch error {error.code().name} {error.details()!r}")
    ended.set()


def main() -> None:
    channel = connect(*sys.argv[1:])
    for line in sys.stdin:
        call, request = line.split()
        threading.Thread(target=put if call == "put" else watch, args=(channel, bytes.fromhex(request)), daemon=True).start()


if __name__ == "__main__":
    main()
