"""
The messages and methods of the v3 API, loaded from the compiled ``proto/`` files.

The classes live in a private descriptor pool, because an etcd client library in the
same process may register the same names in protobuf's default pool. ``make proto``
generates ``schema.binpb`` and the type stubs in ``messages.pyi``.
"""

from pathlib import Path
from typing import Any, NamedTuple

from google.protobuf import descriptor_pb2
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError, Message  # noqa: F401 -- for importers
from google.protobuf.message_factory import GetMessageClass

from kvd.store.protobuf.wire import (
    WIRE_LENGTH_DELIMITED,
    WIRE_TYPE_BITS,
    WIRE_VARINT,
    varint,
)


class Method(NamedTuple):
    """
    A method of a gRPC service.

    :ivar path: the request path, ``/package.Service/Method``.
    :ivar request: the protobuf class of its requests.
    :ivar response: the protobuf class of its responses.
    :ivar traits: the flags that are set in the method's custom protobuf option (see
        ``proto/kvdpb/traits.proto``), with hyphens in place of underscores.
    :ivar routes: its paths in the JSON gateway, without the prefix ``/v3/``.
    """

    path: str
    request: Any  # Typed as Any, because the protobuf classes are created at run time.
    response: Any
    client_streams: bool
    server_streams: bool
    traits: frozenset[str]
    routes: tuple[str, ...]


def _read_option(pool: Any, options: Any, name: str) -> Any:  # noqa: ANN401 -- as in Method
    """Return the value of a custom option from ``proto/kvdpb/traits.proto``."""
    # Parse the options again, because only the private pool knows the custom ones.
    option = pool.FindExtensionByName(f"kvdpb.{name}")
    options_class = GetMessageClass(option.containing_type)
    return options_class.FromString(options.SerializeToString()).Extensions[option]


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
    methods = {}
    for file in files:
        for service in file.service:
            for method in service.method:
                traits = _read_option(pool, method.options, "traits").ListFields()
                path = f"/{file.package}.{service.name}/{method.name}"
                methods[path] = Method(
                    path,
                    message_class(method.input_type),
                    message_class(method.output_type),
                    method.client_streaming,
                    method.server_streaming,
                    frozenset(field.name.replace("_", "-") for field, _ in traits),
                    tuple(_read_option(pool, method.options, "route")),
                )
    return classes, methods


def field_tag(message: type[Message], name: str) -> bytes:
    """
    Return the bytes that precede a field's length or value in an encoded message.

    :param name: a field that is not a packed list.
    :raises KeyError: the message has no such field.
    """
    field = message.DESCRIPTOR.fields_by_name[name]
    has_length = field.type in {field.TYPE_MESSAGE, field.TYPE_BYTES, field.TYPE_STRING}
    wire_type = WIRE_LENGTH_DELIMITED if has_length else WIRE_VARINT
    return varint(field.number << WIRE_TYPE_BITS | wire_type)


CLASSES, METHODS = _load_schema()
globals().update(CLASSES)

_ENTRY_FIELDS = CLASSES["Request"].DESCRIPTOR.oneofs_by_name["request"].fields

ENTRY_KINDS = {CLASSES[field.message_type.name]: field.name for field in _ENTRY_FIELDS}
"""The kind of Raft log entry for each request class: its field in ``kvdpb.Request``."""

ENTRY_TRAITS = {
    field.name: _read_option(field.file.pool, field.GetOptions(), "entry")
    for field in _ENTRY_FIELDS
}
"""The ``kvdpb.EntryTraits`` of each kind of Raft log entry."""
