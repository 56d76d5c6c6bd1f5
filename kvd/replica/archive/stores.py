"""Storage backends for continuous backups: a local directory or an S3 bucket."""

from __future__ import annotations

import configparser
import os
import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import cached_property
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

from kvd.base.fsync import fsync
from kvd.errors import KvdError
from kvd.replica.storage.disk import RealDisk

if TYPE_CHECKING:
    from obstore.store import S3Config, S3Store

_URL: Final = re.compile(r"file://(/.+)|s3://([a-z0-9][-a-z0-9._]+)((?:/[-\w.=]+)*)/?")
_ERROR_BODY: Final = re.compile("[<{\n]")
_ERROR_CODE: Final = re.compile(r"<Code>(\w++)</Code>")
# The S3 client falls back to the EC2 metadata service if it has no other credentials.
_METADATA_PATHS: Final = ("/latest/api/token", "/latest/meta-data/")


class ArchiveError(KvdError):
    """
    A backup archive is unreachable, is corrupt, or lacks the requested restore point.
    """


class ObjectStore(Protocol):
    """
    Storage for a backup archive: immutable objects, grouped in flat directories.

    All methods block, are thread-safe, and raise :class:`ArchiveError`.
    """

    def list_directories(self) -> list[str]:
        """Return the names of the archive's top-level directories."""

    def list_objects(self, directory: str) -> list[str]:
        """Return the names of the objects in one directory of the backup archive."""

    def get(self, directory: str, name: str) -> bytes:
        """Return the content of an object in the backup archive."""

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
    if find_spec("obstore") is None:
        raise ArchiveError("s3:// needs the s3 extra: pip install 'txkvd[s3]'")
    return BucketStore(bucket, prefix.strip("/"), environ)


@contextmanager
def _convert_file_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ArchiveError(str(error)) from None


def write_atomically(path: Path, chunks: Iterator[bytes]) -> None:
    """
    Durably write a file that only its owner can read. A failure leaves no file.

    :raises OSError: the file cannot be written.
    """
    descriptor, temporary = tempfile.mkstemp(".tmp", dir=path.parent)
    try:
        with open(descriptor, "wb") as file:
            file.writelines(chunks)
            file.flush()
            fsync(descriptor)
        os.rename(temporary, path)
    except BaseException:
        os.unlink(temporary)
        raise
    RealDisk().sync_directory(str(path.parent))


class DirectoryStore:
    """An :class:`ObjectStore` in a directory, which is created on the first write."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def list_directories(self) -> list[str]:
        return self.list_objects("")

    def list_objects(self, directory: str) -> list[str]:
        with _convert_file_errors(), suppress(FileNotFoundError):
            return os.listdir(self._root / directory)
        return []

    def get(self, directory: str, name: str) -> bytes:
        with _convert_file_errors():
            return (self._root / directory / name).read_bytes()

    def put(self, directory: str, name: str, data: bytes) -> None:
        with _convert_file_errors():
            if not (self._root / directory).exists():
                RealDisk().make_directory(str(self._root / directory))
            write_atomically(self._root / directory / name, iter([data]))

    def delete(self, directory: str, names: Sequence[str]) -> None:
        with _convert_file_errors():
            for name in names:
                (self._root / directory / name).unlink(missing_ok=True)
        # Remove the directory if it is now empty. Otherwise rmdir fails harmlessly.
        with suppress(OSError):
            (self._root / directory).rmdir()


class BucketStore:
    """An :class:`ObjectStore` in S3, configured by ``AWS_*`` environment variables."""

    def __init__(self, bucket: str, prefix: str, environ: Mapping[str, str]) -> None:
        self._bucket = bucket
        self._prefix = prefix
        self._environ = environ

    @cached_property
    def _s3_client(self) -> S3Store:
        from obstore.store import S3Store  # noqa: PLC0415 -- optional

        return S3Store(
            self._bucket,
            prefix=self._prefix or None,
            config=self._credentials_from_file(),
            client_options={"allow_http": True},
            retry_config={"max_retries": 2, "retry_timeout": timedelta(seconds=10)},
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

    @contextmanager
    def _use_s3_client(self) -> Iterator[S3Store]:
        try:
            yield self._s3_client
        except (KeyboardInterrupt, SystemExit):
            raise
        except BaseException as error:  # noqa: BLE001 -- a Rust panic is no Exception
            # Create a new S3 client next time, in case the credentials file was
            # replaced.
            vars(self).pop("_s3_client", None)
            # Report only the summary and the S3 error code, because the body of an
            # error response can quote the request's credentials.
            summary = _ERROR_BODY.split(str(error), maxsplit=1)[0].rstrip(": ")
            # If the message quotes a URL with credentials, remove them.
            if "@" in summary.partition("://")[2]:
                before, _, rest = summary.partition("://")
                summary = f"{before}://...@{rest.rpartition('@')[2]}"
            if not isinstance(error, Exception):
                summary += (
                    "; check that AWS_ENDPOINT_URL is a complete URL, and that no AWS "
                    "variable contains a newline"
                )
            elif any(path in summary for path in _METADATA_PATHS):
                summary += (
                    "; found no credentials, so set AWS_ACCESS_KEY_ID and "
                    "AWS_SECRET_ACCESS_KEY, or check the host's IAM role"
                )
            codes = _ERROR_CODE.findall(str(error))
            raise ArchiveError(": ".join([summary, *codes[:1]])) from None

    def list_directories(self) -> list[str]:
        with self._use_s3_client() as client:
            return list(client.list_with_delimiter()["common_prefixes"])

    def list_objects(self, directory: str) -> list[str]:
        with self._use_s3_client() as client:
            found = client.list(directory).collect()
        return [item["path"].removeprefix(f"{directory}/") for item in found]

    def get(self, directory: str, name: str) -> bytes:
        with self._use_s3_client() as client:
            return bytes(client.get(f"{directory}/{name}").bytes())

    def put(self, directory: str, name: str, data: bytes) -> None:
        with self._use_s3_client() as client:
            client.put(f"{directory}/{name}", data, use_multipart=False)

    def delete(self, directory: str, names: Sequence[str]) -> None:
        with self._use_s3_client() as client:
            client.delete([f"{directory}/{name}" for name in names])
