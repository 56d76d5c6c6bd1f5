"""A profile gives its own credentials or an error, and never the host's identity."""

import pytest

from kvd.errors import ArchiveError
from kvd.features.backup.archive.aws_profile import read_profile_credentials

KEYS = "aws_access_key_id = id\naws_secret_access_key = secret\n"


@pytest.fixture
def read(tmp_path):
    def read(credentials="", config="", **variables):
        (tmp_path / "credentials").write_text(credentials)
        (tmp_path / "config").write_text(config)
        files = {
            "AWS_SHARED_CREDENTIALS_FILE": str(tmp_path / "credentials"),
            "AWS_CONFIG_FILE": str(tmp_path / "config"),
        }
        return read_profile_credentials(files | variables)

    return read


@pytest.mark.parametrize(
    "setup",
    [
        {"credentials": f"[default]\n{KEYS}"},
        {"credentials": f"\ufeff[default]\n{KEYS}".replace("\n", "\r\n")},
        {"credentials": f"[default]\n{KEYS}aws_session_token =\n"},
        {"credentials": f"[default]\n{KEYS}", "config": "not even valid"},
        {"credentials": f"[kvd]\n{KEYS}", "AWS_PROFILE": "kvd"},
        {"config": f"[profile kvd]\n{KEYS}", "AWS_PROFILE": "kvd"},
    ],
)
def test_keys_of_the_selected_profile_are_used(read, setup):
    assert read(**setup) == {
        "aws_access_key_id": "id",
        "aws_secret_access_key": "secret",
    }


@pytest.mark.parametrize(
    "setup",
    [
        {},
        {"AWS_PROFILE": "default"},
        {"AWS_SHARED_CREDENTIALS_FILE": "/nonexistent"},
        {"AWS_PROFILE": "misspelled", "AWS_ACCESS_KEY_ID": "id"},
        {"config": "[profile kvd]\nregion = eu-west-1\n", "AWS_PROFILE": "kvd"},
        {"config": "[profile other]\nrole_arn = a\n"},
        {"config": "[default]\nrole_arn = a\n", "AWS_WEB_IDENTITY_TOKEN_FILE": "f"},
    ],
)
def test_variables_or_the_iam_role_apply_unless_a_profile_says_otherwise(read, setup):
    assert read(**setup) == {}


@pytest.mark.parametrize(
    ("setup", "message"),
    [
        ({"credentials": f"[kvd]\n{KEYS}", "AWS_PROFILE": "kdv"}, "does not exist"),
        ({"credentials": "[a]\nrole_arn = r\n", "AWS_PROFILE": "a"}, "uses role_arn"),
        ({"config": "[profile a]\nsso_session = s\n", "AWS_PROFILE": "a"}, "uses sso"),
        ({"config": "[default]\ncredential_process = p\n"}, "uses credential_process"),
        ({"AWS_SHARED_CREDENTIALS_FILE": "/"}, "cannot read /: Is a directory"),
    ],
)
def test_profile_that_cannot_be_used_is_an_error(read, setup, message):
    with pytest.raises(ArchiveError, match=message):
        read(**setup)
