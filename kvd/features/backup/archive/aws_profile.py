"""Reads the credentials of an AWS profile, which the obstore library ignores."""

import configparser
import os
from collections.abc import Mapping
from typing import Final

from kvd.errors import ArchiveError

_KEYS: Final = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")
# The settings with which AWS's own tools obtain temporary credentials for a profile.
_OTHER_SOURCES: Final = (
    "role_arn",
    "sso_session",
    "sso_start_url",
    "credential_process",
)


def read_profile_credentials(environ: Mapping[str, str]) -> dict[str, str]:
    """
    Return the keys of the selected profile, or none if obstore should find its own.

    obstore would then use the variables or the host's IAM role. A profile that asks for
    another identity is therefore an error.

    :raises ArchiveError: the profile cannot be used, or a file is invalid.
    """
    if "AWS_ACCESS_KEY_ID" in environ:
        return {}
    name, is_named = environ.get("AWS_PROFILE", "default"), "AWS_PROFILE" in environ
    exists = False
    for variable, default, sections in (
        ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials", [name]),
        ("AWS_CONFIG_FILE", "~/.aws/config", [f"profile {name}", name]),
    ):
        path = os.path.expanduser(environ.get(variable, default))
        parser = _read_file(path, is_required=is_named or variable in environ)
        for section in filter(parser.has_section, sections):
            exists, settings = True, parser[section]
            if keys := {key: settings[key] for key in _KEYS if settings.get(key)}:
                return keys
            # A pod's own role outranks the default profile, as in AWS's tools.
            if is_named or "AWS_WEB_IDENTITY_TOKEN_FILE" not in environ:
                _reject_other_sources(settings, f"the AWS profile {name} in {path}")
    if not exists and name != "default":
        raise ArchiveError(
            f"the AWS profile {name} does not exist; correct AWS_PROFILE, or name its "
            "file in AWS_SHARED_CREDENTIALS_FILE"
        )
    return {}


def _reject_other_sources(settings: Mapping[str, str], profile: str) -> None:
    for source in _OTHER_SOURCES:
        if source in settings:
            raise ArchiveError(
                f"{profile} uses {source}, which kvd does not support; use a profile "
                "with aws_access_key_id, or set the variables that aws configure "
                "export-credentials --format env prints"
            )


def _read_file(path: str, *, is_required: bool) -> configparser.RawConfigParser:
    """
    Parse a file, which is empty if it does not exist.

    :param is_required: False to ignore an unreadable file, as in a hidden home
        directory.
    """
    parser = configparser.RawConfigParser(strict=False)
    try:
        with open(path, encoding="utf-8-sig") as file:
            parser.read_file(file)
    except OSError as error:
        if is_required and not isinstance(error, FileNotFoundError):
            raise ArchiveError(f"cannot read {path}: {error.strerror}") from None
    # Hide the parser's error message, which could quote secrets from the file.
    except configparser.Error, UnicodeError:
        raise ArchiveError(f"{path} is not a valid AWS credentials file") from None
    return parser
