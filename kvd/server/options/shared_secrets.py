"""
Warns of invisible bytes in the secrets that all members must share.

These secrets may be binary, and are used byte for byte. Dropping a byte order mark
would change the key of a running cluster, and split it during a rolling upgrade.
"""

from collections.abc import Iterator

from kvd.base.secret_text import decode_secret
from kvd.config import Config
from kvd.server.options.machine import Machine


def shared_secret_warnings(config: Config, machine: Machine) -> Iterator[str]:
    """Yield a warning for each secret that differs from the text an editor shows."""
    secrets = {}
    if config.autopilot_secret_file:
        data = machine.peek_file(config.autopilot_secret_file)
        secrets["autopilot-secret-file"] = data, data.strip()
    if config.auth_token and config.auth_token.method.startswith("HS"):
        data = machine.peek_file(config.auth_token.private_key)
        # As in etcd, a final line feed counts too, but nearly every file has one.
        secrets["auth-token"] = data, data.removesuffix(b"\n")
    for option, (data, used) in secrets.items():
        try:
            shown = decode_secret(data)
        except UnicodeDecodeError:
            continue
        if shown.encode() != used:
            yield (
                f"{option}: the secret includes invisible bytes, such as a byte order "
                "mark or a carriage return; give every member an exact copy of the file"
            )
