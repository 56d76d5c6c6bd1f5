"""How much free disk space each kind of Raft entry needs."""

import attrs
import pytest

from kvd.config import Config
from kvd.raft.messages import EntryKind
from kvd.replica.apply import checksums
from kvd.replica.apply.request import EntryRequest, RequestId, encode_request
from kvd.server.components import Components
from kvd.store.membership.codec import encode_version_request
from kvd.store.state_machine import RequiredSpace
from kvd.store.v2.commands import Command, Op, encode_command


@pytest.mark.parametrize(
    ("name", "body", "expected"),
    [
        ("v2", encode_command(Command(Op.DELETE, "/a")), RequiredSpace.CLEANUP),
        ("cluster", encode_version_request("3.4.0"), RequiredSpace.NOTHING),
        (checksums.NAME, checksums.CHECK_REQUEST, RequiredSpace.CLEANUP),
        ("of another program", b"", RequiredSpace.FULL),
    ],
)
def test_request_is_classified_by_the_state_machine_that_it_names(
    machines, name, body, expected
):
    assert machines.applier.required_space(name, body) is expected
    data = encode_request(EntryRequest(name, RequestId(2, 7), 0, body))
    assert machines.applier.required_entry_space(EntryKind.NORMAL, data) is expected


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        (EntryKind.CHANGE, RequiredSpace.RECOVERY),
        (EntryKind.NOOP, RequiredSpace.NOTHING),
        (EntryKind.NORMAL, RequiredSpace.FULL),
    ],
)
def test_entry_without_a_request_is_classified_by_its_kind(machines, kind, expected):
    assert machines.applier.required_entry_space(kind, b"") is expected


def test_every_state_machine_of_a_member_classifies_its_requests():
    parts = Components(
        **dict.fromkeys(attrs.fields_dict(Components)) | {"config": Config()}
    )
    for machine in (*parts.data_state_machines, parts.cluster):
        assert machine.required_space(b"") is RequiredSpace.FULL
