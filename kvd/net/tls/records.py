"""TLS records, read and written one by one in a few steps."""

from __future__ import annotations

from typing import Any, Final

from OpenSSL import SSL
from twisted.protocols.tls import TLSMemoryBIOProtocol
from twisted.python.failure import Failure

from kvd.base.twisted_compat import openssl_bindings, openssl_handles

# RFC 8446, 5.1: type, version and length of a record stand before its content.
HEADER_BYTES: Final = 5
_DATA: Final = 23
_CONTENT_BYTES_MAX: Final = 1 << 14
_OVERHEAD_BYTES: Final = 512  # more than OpenSSL adds, with new keys before the record


class RecordLayer:
    """Decrypts and encrypts the records of one connection, as pyOpenSSL offers it."""

    def __init__(self, connection: SSL.Connection) -> None:
        self._connection: Final = connection

    def decrypt(self, record: bytes) -> bytes:
        """
        Read the content of one whole record.

        :raises SSL.Error: there is none, or it is damaged.
        """
        self._connection.bio_write(record)
        return self._connection.recv(_CONTENT_BYTES_MAX)

    def encrypt(self, content: bytes) -> tuple[bytes, int]:
        """
        Make one record.

        :return: the record, and how many bytes of the content are in it: a client may
            want shorter ones (RFC 6066, 4).
        :raises SSL.Error: it cannot be encrypted.
        """
        size = self._connection.send(content)
        return self._connection.bio_read(len(content) + _OVERHEAD_BYTES), size


class OpenSslFunctions:
    """
    The functions of OpenSSL that pyOpenSSL's methods call, and one buffer for what they
    return: it is copied out before the next call.

    :param library: the first result of ``openssl_bindings``; ``ffi`` is the second.
    :raises AttributeError: a function is missing.
    """

    def __init__(self, library: Any, ffi: Any) -> None:  # noqa: ANN401 -- cffi has no types
        self.write_input: Final = library.BIO_write
        self.read_content: Final = library.SSL_read
        self.write_content: Final = library.SSL_write
        self.read_output: Final = library.BIO_read
        self.buffer_bytes: Final = _CONTENT_BYTES_MAX + _OVERHEAD_BYTES
        self.buffer: Final = ffi.new("char[]", self.buffer_bytes)
        self.returned: Final = ffi.buffer(self.buffer)


class DirectRecordLayer(RecordLayer):
    """
    Does the same by OpenSSL's own functions.

    pyOpenSSL's methods make a new buffer for each call and check its arguments, which
    takes longer than the cryptography of a small record.

    :param handles: the result of ``openssl_handles``.
    """

    def __init__(
        self,
        connection: SSL.Connection,
        functions: OpenSslFunctions,
        handles: tuple[Any, ...],
    ) -> None:
        super().__init__(connection)
        self._functions: Final = functions
        self._ssl: Final = handles[0]
        self._input: Final = handles[1]
        self._output: Final = handles[2]
        self._raise_error: Final = handles[3]

    def decrypt(self, record: bytes) -> bytes:
        openssl = self._functions
        if openssl.write_input(self._input, record, len(record)) <= 0:
            raise MemoryError
        size = openssl.read_content(self._ssl, openssl.buffer, _CONTENT_BYTES_MAX)
        if size <= 0:
            self._raise_error(self._ssl, size)
        content: bytes = openssl.returned[:size]
        return content

    def encrypt(self, content: bytes) -> tuple[bytes, int]:
        openssl = self._functions
        size = openssl.write_content(self._ssl, content, len(content))
        if size <= 0:
            self._raise_error(self._ssl, size)
        read = openssl.read_output(self._output, openssl.buffer, openssl.buffer_bytes)
        if read <= 0:
            raise MemoryError
        return openssl.returned[:read], size


def openssl_functions(module: object) -> OpenSslFunctions | None:
    """Find the functions; None where pyOpenSSL has other private names."""
    bindings = openssl_bindings(module)
    if bindings is None:
        return None
    try:
        return OpenSslFunctions(bindings[0], bindings[1])
    except AttributeError:
        return None


_FUNCTIONS: Final = openssl_functions(SSL)


def record_layer(
    connection: SSL.Connection, functions: OpenSslFunctions | None = _FUNCTIONS
) -> RecordLayer:
    """Make a connection's record layer: the direct one, if it is possible."""
    handles = openssl_handles(connection)
    if functions is None or handles is None:
        return RecordLayer(connection)
    return DirectRecordLayer(connection, functions, handles)


class RecordFastPath:
    """
    The way between TCP and a protocol that most requests and answers take after the
    handshake: one record in, the first answer at once as one record out.

    ::

        TCP --- RecordFastPath ---------- protocol
          |                           |
          '---- RecordTransport ------'     whatever else comes or happens

    Twisted's transport reads until OpenSSL raises that there is no more, and then asks
    it for something to send, which raises, too. One whole record of data leaves nothing
    behind and needs no answer of OpenSSL's own.

    Twisted's also joins all writes until the next turn, so that many small events are
    not as many records. The first answer to what was read need not wait for that.

    :param transport: a ``RecordTransport``, with whose state this is always in step.
    :ivar is_between_records: the handshake is done, and OpenSSL holds no bytes of either
        side.
    :ivar expects_response: the protocol was given something, and has not written since.
    """

    def __init__(
        self,
        transport: Any,  # noqa: ANN401 -- what it inherits from Twisted has no types
        layer: RecordLayer,
    ) -> None:
        self._transport: Final = transport
        self._below: Final = transport.transport
        self._layer: Final = layer
        self.is_between_records = False
        self.expects_response = False

    def _is_open(self) -> bool:
        transport = self._transport
        return self.is_between_records and not (
            transport.disconnecting
            or transport.is_shut_down
            or transport.blocked_writes
        )

    def dataReceived(self, data: bytes) -> None:
        """Take what came by TCP."""
        if (
            len(data) <= HEADER_BYTES
            or len(data) != HEADER_BYTES + (data[3] << 8 | data[4])
            or data[0] != _DATA
            or not self._is_open()
        ):
            self._transport.receive_slow_path(data)
            return
        try:
            content = self._layer.decrypt(data)
        except (SSL.WantReadError, SSL.ZeroReturnError):  # new keys, or a goodbye
            self._transport.deliver_plaintext()
        except SSL.Error:
            self._transport.finish_shutdown(Failure())  # type: ignore[no-untyped-call]
        else:
            self.expects_response = True
            self._transport.wrappedProtocol.dataReceived(content)

    def write(self, data: bytes) -> None:
        """Take what the protocol writes."""
        transport = self._transport
        if not self.expects_response:
            transport.write_aggregator.write(data)
            return
        self.expects_response = False
        transport.write_aggregator.flush()  # what was written before
        if 0 < len(data) <= _CONTENT_BYTES_MAX and self._is_open():
            try:
                record, size = self._layer.encrypt(data)
            except SSL.Error:
                pass  # it fails again, where Twisted ends the connection
            else:
                self._below.write(record)
                if size == len(data):
                    return
                data = data[size:]
        TLSMemoryBIOProtocol.write(transport, data)  # type: ignore[no-untyped-call]  # Twisted's
