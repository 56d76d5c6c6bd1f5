"""The clients' ``context=``. kvctl's tests cover the format of the file."""

import pytest
from twisted.internet.testing import MemoryReactorClock

from kvd.client import v2, v3

CONTEXTS = """
[prod]
endpoints = ["http://p1:2379", "http://p2:2379"]
[srv]
discovery-srv = "example.com"
[prompt]
endpoints = "http://p1:2379"
user = "ann"
[lost]
endpoints = "https://p1:2379"
cacert = "ca.pem"
"""


@pytest.fixture(params=[v2.Client, v3.Client], ids=["v2", "v3"])
def connect(request, tmp_path, monkeypatch):
    (tmp_path / "kvctl").mkdir()
    (tmp_path / "kvctl/contexts.toml").write_text(CONTEXTS)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    return lambda *args, **options: request.param(
        MemoryReactorClock(), *args, **options
    )


def test_client_takes_the_endpoints_of_a_context(connect):
    assert {*connect(context="prod").endpoints} == {"http://p1:2379", "http://p2:2379"}


@pytest.mark.parametrize(
    ("name", "advice"),
    [
        ("typo", "choose one of prod"),
        ("", "choose one of prod"),
        ("srv", "list the endpoints"),
        ("prompt", "add a password-file"),
        ("lost", "ca.pem"),
    ],
)
def test_unusable_context_is_an_error_that_names_its_file(connect, name, advice):
    with pytest.raises(ValueError, match=f"contexts.toml: .*{advice}"):
        connect(context=name)


def test_context_excludes_what_it_would_replace(connect):
    with pytest.raises(ValueError, match="omit those"):
        connect("http://other:2379", context="prod")
    with pytest.raises(ValueError, match="omit those"):
        connect(auth=("ann", "pw"), context="prod")
