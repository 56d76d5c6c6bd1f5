"""
The messages and methods of the v3 API, loaded from the compiled ``proto/`` files.

The classes live in a private descriptor pool, because an etcd client library in the
same process may register the same names in protobuf's default pool. ``make proto``
generates ``schema.binpb`` and the type stubs in ``messages.pyi``.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, NamedTuple

from google.protobuf import descriptor_pb2
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError, Message  # noqa: F401 -- for importers
from google.protobuf.message_factory import GetMessageClass


class Method(NamedTuple):
    """
    A method of a gRPC service.

    :ivar path: the request path, ``/package.Service/Method``.
    :ivar request: the protobuf class of its requests.
    :ivar response: the protobuf class of its responses.
    :ivar traits: the flags that are set in the method's custom protobuf option (see
        ``proto/kvdpb/traits.proto``), with hyphens in place of underscores.
    """

    path: str
    request: Any  # Typed as Any, because the protobuf classes are created at run time.
    response: Any
    client_streams: bool
    server_streams: bool
    traits: frozenset[str]


def _load_schema() -> tuple[dict[str, Any], dict[str, Method]]:
    """Return all message classes by name, and all methods by path."""
    schema = Path(__file__).with_name("schema.binpb").read_bytes()
    files = descriptor_pb2.FileDescriptorSet.FromString(schema).file
    pool = DescriptorPool()
    # Use the runtime's own descriptor.proto, since an old runtime may reject a newer
    # one.
    pool.AddSerializedFile(descriptor_pb2.DESCRIPTOR.serialized_pb)
    for file in files:
        pool.AddSerializedFile(file.SerializeToString())

    def message_class(name: str) -> Any:  # noqa: ANN401 -- as in Method
        return GetMessageClass(pool.FindMessageTypeByName(name.removeprefix(".")))

    classes = {
        message.name: message_class(f"{file.package}.{message.name}")
        for file in files
        for message in file.message_type
    }
    # Parse method options with the private descriptor pool's class, because only that
    # pool knows the custom kvdpb.traits option.
    options_class = message_class("google.protobuf.MethodOptions")
    traits_option = pool.FindExtensionByName("kvdpb.traits")
    methods = {}
    for file in files:
        for service in file.service:
            for method in service.method:
                options = options_class.FromString(method.options.SerializeToString())
                traits = options.Extensions[traits_option].ListFields()
                path = f"/{file.package}.{service.name}/{method.name}"
                methods[path] = Method(
                    path,
                    message_class(method.input_type),
                    message_class(method.output_type),
                    method.client_streaming,
                    method.server_streaming,
                    frozenset(field.name.replace("_", "-") for field, _ in traits),
                )
    return classes, methods


CLASSES, METHODS = _load_schema()
globals().update(CLASSES)
