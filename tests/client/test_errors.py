"""Tests that the client's errors can cross a process boundary."""

import inspect
import pickle

import pytest

import kvd.client
from kvd.client import Attempt, ClientError, recipes, v2, v3

ERRORS = {
    name: value
    for module in (kvd.client, v2, v3, recipes)
    for name, value in vars(module).items()
    if isinstance(value, type) and issubclass(value, ClientError)
}


@pytest.mark.parametrize("kind", ERRORS.values(), ids=ERRORS)
def test_error_survives_pickling(kind):
    _, *names = inspect.signature(kind.__init__).parameters
    error = kind(
        *([Attempt("a", "b")] if name == "attempts" else name for name in names)
    )
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), vars(copy)) == (kind, str(error), vars(error))
