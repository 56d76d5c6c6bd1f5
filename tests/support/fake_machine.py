"""A machine in memory, on which tests load configurations."""

import errno
from collections.abc import Container, Mapping

import attrs

from kvd.server.data_directory.contents import DirectoryInspector
from kvd.server.options.machine import Machine


@attrs.frozen(kw_only=True)
class _FakeInspector(DirectoryInspector):
    members: Container[str]
    proxies: Container[str]

    def is_new(self, data_dir: str) -> bool:
        return data_dir not in self.members

    def is_proxy(self, data_dir: str) -> bool:
        return data_dir in self.proxies

    def is_usable(self, data_dir: str, wal_dir: str) -> bool:
        return False


@attrs.frozen(kw_only=True)
class FakeMachine(Machine):
    """
    A machine that has only the given files and data directories.

    :ivar members: the data directories that hold a member.
    :ivar proxies: the data directories that belong to a proxy.
    :ivar host: the address of the default route.
    """

    memory_limit_bytes: int = 0
    files: Mapping[str, bytes] = attrs.field(factory=dict)
    members: Container[str] = ()
    proxies: Container[str] = ()
    host: str = ""

    @property
    def data_directories(self) -> DirectoryInspector:
        return _FakeInspector(members=self.members, proxies=self.proxies)

    def read_file(self, path: str) -> bytes:
        if path not in self.files:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", path)
        return self.files[path]

    def peek_file(self, path: str) -> bytes:
        return self.files.get(path, b"")

    def expand_path(self, path: str) -> str:
        return path

    def default_host(self) -> str:
        return self.host

    def is_deleted_at_stop(self, path: str) -> bool:
        return False
