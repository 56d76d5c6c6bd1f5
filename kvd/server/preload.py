"""
Loads the code and the files that a member's options need, before it starts.

Later, a load could block a running reactor, lack a file descriptor, or find a file of
the next release. After ``twistd --uid``, it could also lack the permission. See
"Imports" in ``docs/design/architecture.rst``.
"""

from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module

from cryptography.hazmat.backends import default_backend

from kvd.config import Config
from kvd.features.ui.static_files import load_static_files


def preload(config: Config) -> None:
    """Load what the options need. This blocks, and installs the default reactor."""
    for name in _needed_modules(config):
        import_module(name)
    default_backend()  # The first use of a certificate would import it.
    if any(url.startswith("s3:") for url in (config.backup_url, config.restore_from)):
        with suppress(ImportError):  # Opening the store names the package to install.
            import_module("obstore.store")
    if config.ui != "off":
        load_static_files()


def _needed_modules(config: Config) -> Iterator[str]:
    yield "kvd.server.http_api"
    yield "kvd.net.http.bridge"
    if config.ui != "off":
        yield "kvd.features.ui.service"
    if config.audit_log:
        yield from (f"kvd.features.audit.{name}" for name in ("log", "v2", "v3"))
    if config.auth_token is not None:
        yield "kvd.frontend.v3.auth.signed_tokens"
    if config.backup_url:
        yield "kvd.features.backup.archive.uploader"
        yield "kvd.features.backup.archive.encryption"
    if config.autopilot:
        yield "kvd.features.autopilot.autopilot"
    if config.discovery_srv:
        yield "kvd.bootstrap.discovery.dns_client"
        yield "kvd.bootstrap.discovery.srv"
    elif config.discovery_service:
        yield "kvd.bootstrap.discovery.registry"
        yield "kvd.bootstrap.discovery.token"
