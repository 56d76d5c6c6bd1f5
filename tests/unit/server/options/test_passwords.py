"""No error about an option repeats a password."""

import pytest

from kvd.config import Config
from kvd.config.declarations import declared_options
from kvd.config.setting import SECRET_OPTIONS
from kvd.config.values import TokenSigning
from kvd.errors import ConfigError
from kvd.frontend.v3.auth.signed_tokens import SignedTokens
from tests.unit.server.options.load_helpers import problems


@pytest.mark.parametrize("password", ["hunter2", "hunter2/x", "x,hunter2", "x@hunter2"])
@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("discovery", "http://ann:{}@host/token"),
        ("discovery", "ftp://ann:{}@host/token"),
        ("discovery-proxy", "ann:{}@host:3128"),
        ("discovery-endpoints", "http://ann:{}@host:2379"),
        ("discovery-user", "ann:{}\n"),
        ("discovery-password", "{}\n"),
        ("auth-token", "jwt,sign-method=HS256,secret={}"),
        ("auth-token", "jwt,priv-key={}"),
        ("backup-url", "gs://ann:{}@bucket"),
        ("initial-cluster", "a=http://a:1,b=http://ann:{}@b:1"),
        ("advertise-client-urls", "http://ann:{}@host:2379"),
    ],
)
def test_error_names_the_option_but_not_its_password(option, value, password):
    errors = "\n".join(problems(flags=[(option, value.format(password))]))
    assert option in errors
    assert "hunter2" not in errors


def test_value_without_a_password_is_still_quoted():
    (error,) = problems(flags=[("election-timeout", "kvd@1")])
    assert '"kvd@1"' in error


def test_every_secret_option_is_never_quoted():
    secret = {option.name for option in declared_options(Config) if option.is_secret}
    assert secret <= SECRET_OPTIONS


def test_hmac_secret_in_place_of_its_file_is_not_repeated():
    with pytest.raises(ConfigError) as caught:
        SignedTokens(TokenSigning("HS256", private_key="hunter2"), wall_time_ns=int)
    assert "hunter2" not in str(caught.value)
