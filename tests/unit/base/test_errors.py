"""The public exceptions, whose base classes are compiled in the native build."""

import pickle

import pytest

from kvd.api import ConfigError, StorageError
from kvd.client.errors import ClientError
from kvd.errors import CorruptionError


def pickled(error):
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy)) == (type(error), str(error))
    return copy


def test_config_error_keeps_its_fields_when_it_is_pickled():
    copy = pickled(ConfigError(["a", "b"], unread=True, is_transient=True))
    assert (copy.problems, copy.unread, copy.is_transient) == (("a", "b"), True, True)


@pytest.mark.parametrize("kind", [StorageError, CorruptionError])
def test_storage_error_keeps_its_fields_when_it_is_pickled(kind):
    copy = pickled(kind("bad checksum", path="/wal", offset=8))
    assert (copy.problem, copy.path, copy.offset) == ("bad checksum", "/wal", 8)


def test_client_error_keeps_its_attributes_when_it_is_pickled():
    error = ClientError("failed")
    error.key = "a"
    assert pickled(error).key == "a"
