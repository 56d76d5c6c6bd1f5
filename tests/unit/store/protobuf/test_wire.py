"""Varints, compared with those of the protobuf library."""

from kvd.store.protobuf import messages as pb
from kvd.store.protobuf.wire import varint


def test_varints_equal_protobufs_in_the_table_and_around_every_power_of_two():
    edges = [(1 << bits) + step for bits in range(1, 63) for step in (-1, 0, 1)]
    for number in (*range(1, 5000), *edges, *(-edge for edge in edges)):
        assert varint(number) == pb.LeaseStatus(ID=number).SerializeToString()[1:]
    assert varint(0) == b"\0"
