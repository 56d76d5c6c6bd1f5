"""Storage backends for continuous backups: a local directory or an S3 bucket."""

from __future__ import annotations

import configparser
import os
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from importlib import import_module
from itertools import chain, islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

from kvd.base.atomic_file import atomic_writer
from kvd.base.disk import RealDisk
from kvd.errors import ArchiveCorrupt, ArchiveError, ArchiveUnreachable

if TYPE_CHECKING:
    from obstore.store import S3Config, S3Store

T = TypeVar("T")

_URL: Final = re.compile(r"file://(/.+)|s3://([a-z0-9][-a-z0-9._]+)((?:/[-\w.=]+)*)/?")
_ERROR_BODY: Final = re.compile("[<{\n]")
_ERROR_CODE: Final = re.compile(r"<Code>(\w++)</Code>")
# The S3 client falls back to the EC2 metadata service if it has no other credentials.
_METADATA_PATHS: Final = ("/latest/api/token", "/latest/meta-data/")
_CLIENT_ERROR: Final = re.compile(r"status code: (?:4(?!08|09|29)|501)")
# Mistakes that waiting cannot fix, by what the S3 client calls them in its details.
_MISCONFIGURATIONS: Final = {
    "BareRedirect": "set AWS_REGION to the bucket's region",
    "InvalidCertificate(": (
        "the server's certificate is not trusted, has expired, or is for another host; "
        "for a private CA, set SSL_CERT_FILE"
    ),
    "InvalidContentType": "the server does not speak TLS, so check AWS_ENDPOINT_URL",
}

# A request is abandoned after this long without a response, and sent again with four
# times the timeout. That tells a hung connection from a slow link.
_STALL_SECONDS: Final = 5
_UPLOAD_BYTES_PER_SECOND_MIN: Final = 64 << 10
_LARGE_UPLOAD_BYTES: Final = 1 << 20


class ObjectStore(Protocol):
    """
    Storage for a backup archive: immutable objects, grouped in flat directories.

    All methods block, are thread-safe, and raise :class:`ArchiveUnreachable`, or a
    plain :class:`ArchiveError` if the store rejects the request.
    """

    def list_directories(self) -> list[str]:
        """Return the names of the archive's top-level directories."""

    def list_objects(
        self, directory: str, after: str = "", limit: int | None = None
    ) -> list[str]:
        """Return the first ``limit`` names after ``after`` in a directory, sorted."""

    def get(self, directory: str, name: str) -> bytes:
        """Return an object's content, or raise ``ArchiveCorrupt`` if it is missing."""

    def put(self, directory: str, name: str, data: bytes) -> None:
        """Store an object atomically and durably."""

    def delete(self, directory: str, names: Sequence[str]) -> None:
        """Delete objects from the backup archive, ignoring any that do not exist."""


def open_store(url: str, environ: Mapping[str, str] = os.environ) -> ObjectStore:
    """
    Return the :class:`ObjectStore` for a ``file://`` or ``s3://`` URL, without any I/O.

    :raises ArchiveError: the URL is invalid, or the S3 library is not installed.
    """
    match = _URL.fullmatch(url)
    if match is None:
        raise ArchiveError("expected s3://BUCKET/PREFIX or file:///ABSOLUTE/PATH")
    path, bucket, prefix = match.groups()
    if path:
        return DirectoryStore(Path(path))
    try:
        import_module("obstore.store")  # now, and not when a member becomes the leader
    except ImportError:
        advice = "s3:// needs the s3 extra: pip install 'txkvd[s3]'"
        raise ArchiveError(advice) from None
    return BucketStore(bucket, prefix.strip("/"), environ)


@contextmanager
def _convert_file_errors() -> Iterator[None]:
    try:
        yield
    except (PermissionError, NotADirectoryError, IsADirectoryError) as error:
        raise ArchiveError(str(error)) from None
    except OSError as error:
        raise ArchiveUnreachable(str(error)) from None


class DirectoryStore:
    """
    An :class:`ObjectStore` in a directory, which is created on the first write.

    :ivar is_expected: once the archive is known to exist, recognizes the names of its
        directories. A root without any is then unreachable instead of empty, because
        that is what a share looks like while it is not mounted.
    """

    def __init__(self, root: Path) -> None:
        self.root: Final = root
        self.is_expected: Callable[[str], bool] | None = None

    def _check_mounted(self) -> None:
        if (is_expected := self.is_expected) is None:
            return
        with _convert_file_errors(), suppress(FileNotFoundError):
            if any(map(is_expected, os.listdir(self.root))):
                return
        raise ArchiveUnreachable(
            f"the archive is missing from {self.root}; check that its share is "
            "mounted, or run kvctl backup take-over to start a new archive there"
        )

    def list_directories(self) -> list[str]:
        return self.list_objects("")

    def list_objects(
        self, directory: str, after: str = "", limit: int | None = None
    ) -> list[str]:
        names = []
        with _convert_file_errors(), suppress(FileNotFoundError):
            names = os.listdir(self.root / directory)
        if not (directory and names):
            self._check_mounted()
        return sorted(name for name in names if name > after)[:limit]

    def get(self, directory: str, name: str) -> bytes:
        with _convert_file_errors(), suppress(FileNotFoundError):
            return (self.root / directory / name).read_bytes()
        self._check_mounted()
        raise ArchiveCorrupt(f"{name} is missing")

    def put(self, directory: str, name: str, data: bytes) -> None:
        with _convert_file_errors():
            if not (self.root / directory).exists():
                self._check_mounted()
                RealDisk().make_directory(str(self.root / directory))
            path = str(self.root / directory / name)
            with atomic_writer(RealDisk(), path, is_shared=True) as write:
                write(data)

    def delete(self, directory: str, names: Sequence[str]) -> None:
        with _convert_file_errors():
            for name in names:
                (self.root / directory / name).unlink(missing_ok=True)
        # Remove the directory if it is now empty. Otherwise rmdir fails harmlessly.
        with suppress(OSError):
            (self.root / directory).rmdir()


class BucketStore:
    """An :class:`ObjectStore` in S3, configured by ``AWS_*`` environment variables."""

    def __init__(self, bucket: str, prefix: str, environ: Mapping[str, str]) -> None:
        self._bucket = bucket
        self._prefix = prefix
        self._environ = environ
        self._clients: dict[int, S3Store] = {}  # by timeout, in seconds
        self._large_upload_seconds = 0.0  # how long the last one took

    def _create_client(self, timeout_seconds: int) -> S3Store:
        from obstore.store import S3Store  # noqa: PLC0415 -- optional

        config, environ = self._credentials_from_file(), self._environ
        # A bucket with Object Lock rejects uploads without a checksum.
        if environ.get("AWS_REQUEST_CHECKSUM_CALCULATION") != "when_required":
            config["checksum_algorithm"] = "SHA256"
        return S3Store(
            self._bucket,
            prefix=self._prefix or None,
            config=config,
            client_options={
                "allow_http": True,
                # A download may take any time, as long as data keeps arriving.
                "timeout": timedelta(days=1),
                "read_timeout": timedelta(seconds=timeout_seconds),
            },
            # Only hide isolated errors. The callers decide how long to keep trying.
            retry_config={"max_retries": 2, "retry_timeout": timedelta(seconds=2)},
        )

    def _credentials_from_file(self) -> S3Config:
        """Read the AWS shared credentials file, which the obstore library ignores."""
        environ, parser = self._environ, configparser.RawConfigParser()
        if "AWS_ACCESS_KEY_ID" in environ:
            return {}
        path = environ.get("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials")
        profile = environ.get("AWS_PROFILE", "default")
        try:
            parser.read(os.path.expanduser(path))
        # Hide the parser's error message, which could quote secrets from the file.
        except configparser.Error:
            raise ValueError(f"{path} is not a valid AWS credentials file") from None
        keys = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")
        return {  # type: ignore[return-value]  # obstore also accepts these names
            key: parser.get(profile, key)
            for key in keys
            if parser.has_option(profile, key)
        }

    def _request(self, send: Callable[[S3Store], T], upload_bytes: int = 0) -> T:
        """Send a request, and repeat it with a longer timeout if it stalls."""
        is_large, seconds = upload_bytes >= _LARGE_UPLOAD_BYTES, _STALL_SECONDS
        seconds_max = 2 * _STALL_SECONDS + upload_bytes // _UPLOAD_BYTES_PER_SECOND_MIN
        # The timeout includes the time to send the body, whose progress is unknown.
        while is_large and seconds < min(2 * self._large_upload_seconds, seconds_max):
            seconds *= 4
        while True:
            started = time.monotonic()
            try:
                client = self._clients.get(seconds) or self._create_client(seconds)
                self._clients[seconds] = client
                result = send(client)
            except (KeyboardInterrupt, SystemExit):
                raise
            except BaseException as error:  # noqa: BLE001 -- a Rust panic is no Exception
                # Start afresh, in case the credentials file was replaced.
                self._clients = {}
                if time.monotonic() - started < seconds or seconds >= seconds_max:
                    raise _convert_s3_error(error) from None
                seconds *= 4
            else:
                if is_large:
                    self._large_upload_seconds = time.monotonic() - started
                return result

    def list_directories(self) -> list[str]:
        # The S3 client reads a proxy's HTML page with status 200 as an empty listing.
        # List twice in a row, because a load balancer may alternate between backends.
        if names := self._list_prefixes():
            return names
        self._confirm_server_is_s3()
        return self._list_prefixes() or self._list_prefixes()

    def _list_prefixes(self) -> list[str]:
        found = self._request(lambda client: client.list_with_delimiter())
        return list(found["common_prefixes"])

    def _confirm_server_is_s3(self) -> None:
        """Raise ``ArchiveUnreachable`` unless a missing object yields an S3 error."""
        try:
            self.get("kvd-probe", "missing")
        except ArchiveUnreachable:
            raise
        except ArchiveError:
            return  # NoSuchKey, or AccessDenied if a policy restricts listing.
        raise ArchiveUnreachable(
            "the server returned an object that does not exist, so a proxy may be "
            "responding in place of S3"
        )

    def list_objects(
        self, directory: str, after: str = "", limit: int | None = None
    ) -> list[str]:
        def send(client: S3Store) -> list[str]:
            offset = f"{directory}/{after}" if after else None
            items = chain.from_iterable(client.list(directory, offset=offset))
            return [item["path"].partition("/")[2] for item in islice(items, limit)]

        return self._request(send)

    def get(self, directory: str, name: str) -> bytes:
        path = f"{directory}/{name}"

        def send(client: S3Store) -> bytes | None:
            try:
                return bytes(client.get(path).bytes())
            except FileNotFoundError as error:
                # A proxy without a backend may also respond with status 404.
                if "NoSuchKey" not in _ERROR_CODE.findall(str(error)):
                    raise
                return None

        if (data := self._request(send)) is None:
            raise ArchiveCorrupt(f"{name} is missing")
        return data

    def put(self, directory: str, name: str, data: bytes) -> None:
        path = f"{directory}/{name}"
        self._request(lambda it: it.put(path, data, use_multipart=False), len(data))

    def delete(self, directory: str, names: Sequence[str]) -> None:
        self._request(lambda it: it.delete([f"{directory}/{name}" for name in names]))


def _convert_s3_error(error: BaseException) -> ArchiveError:
    # Report only the summary and the S3 error code, because the body of an error
    # response can quote the request's credentials.
    summary = _ERROR_BODY.split(str(error), maxsplit=1)[0].rstrip(": ")
    # If the message quotes a URL with credentials, remove them.
    if "@" in summary.partition("://")[2]:
        before, _, rest = summary.partition("://")
        summary = f"{before}://...@{rest.rpartition('@')[2]}"
    if not isinstance(error, Exception):
        return ArchiveError(
            f"{summary}; check that AWS_ENDPOINT_URL is a complete URL, and that no "
            "AWS variable contains a newline"
        )
    if any(path in summary for path in _METADATA_PATHS):
        return ArchiveError(
            f"{summary}; found no credentials, so set AWS_ACCESS_KEY_ID and "
            "AWS_SECRET_ACCESS_KEY, or check the host's IAM role"
        )
    codes = _ERROR_CODE.findall(str(error))[:1]
    for cause, advice in _MISCONFIGURATIONS.items():
        if cause in str(error) and not codes:
            return ArchiveError(f"{summary}; {advice}")
    is_rejected = isinstance(error, ValueError) or (
        _CLIENT_ERROR.search(summary) and codes not in ([], ["RequestTimeout"])
    )
    return (ArchiveError if is_rejected else ArchiveUnreachable)(
        ": ".join([summary, *codes])
    )
