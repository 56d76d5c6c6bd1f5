"""A member tells lost packets from a peer that merely does not read."""

import ctypes
import socket
import struct
from types import SimpleNamespace

from kvd.replica.transport.box_connection import is_retransmitting
from tests.support.polling import until

SO_ATTACH_FILTER = 26
DROP_EVERYTHING = struct.pack("HBBI", 0x06, 0, 0, 0)  # the BPF program "return 0"


def test_only_lost_packets_count_as_retransmissions():
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as sender,
        listener.accept()[0] as receiver,
    ):
        tcp = SimpleNamespace(getHandle=lambda: sender)
        sender.sendall(b"acknowledged, but never read")
        assert not is_retransmitting(tcp)
        program = ctypes.create_string_buffer(DROP_EVERYTHING)
        pointer = struct.pack("HP", 1, ctypes.addressof(program))
        receiver.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, pointer)
        sender.sendall(b"lost")
        until(lambda: is_retransmitting(tcp))
        assert is_retransmitting(SimpleNamespace(transport=tcp))  # under TLS
    assert not is_retransmitting(tcp)
