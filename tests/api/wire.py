"""Calls any method of the API, using descriptors that protoc generates from the .proto files.

It does not use generated modules, because packages named `time` and `inspect` would hide those of Python.
"""

import time
from dataclasses import dataclass, field

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory

SERVICES = ("machine.MachineService", "network.NetworkService", "time.TimeService")


@dataclass
class Answer:
    """Result of a call: its status and the messages before it."""

    code: str
    details: str
    messages: list = field(default_factory=list)
    first_ms: float | None = None
    total_ms: float = 0.0

    def data(self):
        return b"".join(message.bytes for message in self.messages)


class Api:
    def __init__(self, descriptor_file):
        with open(descriptor_file, "rb") as file:
            files = descriptor_pb2.FileDescriptorSet.FromString(file.read())
        self.pool = descriptor_pool.DescriptorPool()
        for proto in files.file:
            self.pool.Add(proto)

    def methods(self, service):
        return [method.name for method in self.pool.FindServiceByName(service).methods]

    def call(self, channel, service, method, request, *, metadata=(), timeout=10.0, limit=None):
        """Makes a call and collects the messages. Cancels a stream after `limit` of them, which is OK."""
        desc = self.pool.FindServiceByName(service).methods_by_name[method]
        kind = message_factory.GetMessageClass(desc.input_type)
        reply = message_factory.GetMessageClass(desc.output_type)
        make = channel.unary_stream if desc.server_streaming else channel.unary_unary
        stub = make(f"/{service}/{method}", kind.SerializeToString, reply.FromString)
        message = json_format.ParseDict(request, kind())
        return collect(stub, message, desc.server_streaming, metadata, timeout, limit)


def collect(stub, message, streaming, metadata, timeout, limit):
    answer = Answer("OK", "")
    start = time.monotonic()
    try:
        result = stub(message, metadata=metadata, timeout=timeout)
        for one in result if streaming else [result]:
            if answer.first_ms is None:
                answer.first_ms = (time.monotonic() - start) * 1000
            answer.messages.append(one)
            if limit is not None and len(answer.messages) >= limit:
                if streaming:
                    result.cancel()
                break
    except grpc.RpcError as error:
        answer.code, answer.details = error.code().name, error.details() or ""
    answer.total_ms = (time.monotonic() - start) * 1000
    return answer


def raw_call(channel, path, body=b"", timeout=10.0):
    """Calls a path without a descriptor."""
    stub = channel.unary_unary(path, lambda bytes_: bytes_, lambda bytes_: bytes_)
    return collect(stub, body, False, (), timeout, None)


def read(path):
    with open(path, "rb") as file:
        return file.read()


def read_key(path):
    """Reads a private key. Converts the label ED25519 PRIVATE KEY, which BoringSSL rejects."""
    return read(path).replace(b" ED25519 PRIVATE KEY", b" PRIVATE KEY")


def credentials(ca, crt=None, key=None):
    """Returns TLS credentials."""
    if crt is None:
        return grpc.ssl_channel_credentials(read(ca))
    return grpc.ssl_channel_credentials(read(ca), read_key(key), read(crt))


def open_channel(endpoint, creds):
    """Opens a channel with its own connections, so that it does not reuse a failed one of another channel."""
    options = [
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.enable_retries", 0),
        ("grpc.max_receive_message_length", 64 << 20),
    ]
    if creds is None:
        return grpc.insecure_channel(endpoint, options)
    return grpc.secure_channel(endpoint, creds, options)
