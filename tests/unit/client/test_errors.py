"""Tests that the client's errors can cross a process boundary."""

import inspect
import json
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


def example(kind):
    _, *names = inspect.signature(kind.__init__).parameters
    return kind(
        *([Attempt("a", "b")] if name == "attempts" else name for name in names)
    )


@pytest.mark.parametrize("kind", ERRORS.values(), ids=ERRORS)
def test_error_survives_pickling(kind):
    error = example(kind)
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), vars(copy)) == (kind, str(error), vars(error))


@pytest.mark.parametrize("kind", ERRORS.values(), ids=ERRORS)
def test_error_can_be_rebuilt_from_its_args_as_celery_does(kind):
    error = example(kind)
    copy = kind(*json.loads(json.dumps(error.args)))
    assert (str(copy), repr(copy)) == (str(error), repr(error))


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("NoResponse", "a: b"),
        ("Overloaded", "a: b"),
        ("BadResponse", "endpoint: problem"),
        ("RequestRejected", "status: message"),
        ("KeysError", "code: message (cause) [index]"),
    ],
)
def test_error_is_formatted_as_one_message(name, text):
    assert str(example(ERRORS[name])) == text
