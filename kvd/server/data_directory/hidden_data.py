"""
Finds the other directories that may hold a member's data.

The same settings can mean another directory to etcd than to kvd. A member that
overlooked the data there would serve an empty store.
"""

import shlex
from collections.abc import Callable, Iterator, Mapping
from typing import Final

import attrs

from kvd.config import Config
from kvd.config.setting import DEFAULT_PREFIX, VARIABLE, Setting
from kvd.server.data_directory.contents import DirectoryInspector

_DEFAULTS: Final = Config()


@attrs.frozen(kw_only=True)
class DataSearch:
    """
    Looks for a member's data in every directory that its settings can mean.

    :param expand_path: expands a leading ``~``.
    :param given: the settings that were given explicitly, by option name.
    :param file_values: the values in the configuration file, or None without a file.
    """

    _inspector: DirectoryInspector
    _expand_path: Callable[[str], str]
    _given: Mapping[str, Setting]
    _file_values: Mapping[str, str] | None

    def choose_default_directory(self, config: Config) -> tuple[Config, list[str]]:
        """
        Use etcd's default directory if only that has data, as after its restore.

        :returns: the configuration to use, and any warnings.
        """
        etcd_default = f"{config.name}.etcd"
        if not self._has_default_data_dir():
            return config, []
        if not self._inspector.is_usable(etcd_default, config.wal_dir):
            return config, []
        if self._inspector.is_new(config.data_dir):
            return attrs.evolve(config, data_dir=etcd_default), []
        warning = (
            f"data-dir: using {config.data_dir}, and ignoring the restored data in "
            f"{etcd_default}. To use the restored data, stop this member and move "
            f"{config.data_dir} aside. Otherwise, move {etcd_default} aside"
        )
        return config, [warning]

    def hidden_data_problems(
        self, config: Config, environ: Mapping[str, str], *, is_embedded: bool
    ) -> Iterator[str]:
        """For an empty data directory, yield an error if another may hold the data."""
        others = [self._former_data_dir(environ, is_embedded=is_embedded)]
        if not is_embedded:
            others += map(self._expand_path, self._etcd_directories(config))
        is_new = self._inspector.is_new
        used = next((other for other in others if other and not is_new(other)), "")
        if used:
            yield (
                f"data-dir: {config.data_dir} is empty, but {used} may hold this "
                f"member's data; set data-dir to {used}, or move that directory. "
                "If it is etcd's, kvd leaves it unchanged and says how to migrate it. "
                f"To start without that data, pass --data-dir "
                f"{shlex.quote(config.data_dir)}"
            )

    def ignored_restore_problems(self, config: Config) -> Iterator[str]:
        """
        For a directory with data, yield an error if a restore was meant to replace it.

        etcd's recovery scripts remove and restore only etcd's directory. An older
        restore is left from a drill, and must not stop the member at an unattended
        restart.
        """
        inspector, data_dir, wal_dir = self._inspector, config.data_dir, config.wal_dir
        if inspector.is_unused_restore(data_dir, wal_dir):
            return
        for other in dict.fromkeys(self._etcd_directories(config)):
            restore = self._expand_path(other)
            is_unused = inspector.is_unused_restore(restore, wal_dir)
            if is_unused and inspector.is_newer(restore, data_dir, wal_dir):
                yield (
                    f"data-dir: {restore} was restored after the last use of "
                    f"{data_dir}; move aside the one that you do not want"
                )

    def _has_default_data_dir(self) -> bool:
        return "data-dir" not in self._given or self._given["data-dir"].is_default

    def _former_data_dir(self, environ: Mapping[str, str], *, is_embedded: bool) -> str:
        """Return a default directory that may have data despite the settings, or ""."""
        if "data-dir" not in self._given:
            # An embedded member's data can be in default.kvd, whatever its name.
            return _DEFAULTS.data_dir if is_embedded else ""
        if self._given["data-dir"].flag or environ.get("KVD_DATA_DIR"):
            return ""
        # The data can be in the image's default, despite the file and ETCD_DATA_DIR.
        return environ.get(f"{DEFAULT_PREFIX}DATA_DIR", "")

    def _etcd_directories(self, config: Config) -> Iterator[str]:
        """Yield the data directories that the same settings can mean to etcd's user."""
        given = self._given
        if self._has_default_data_dir():
            yield f"{config.name}.etcd"
            # A restore without --name writes here. Used data is another member's.
            unnamed = f"{_DEFAULTS.name}.etcd"
            if self._inspector.is_unused_restore(unnamed, config.wal_dir):
                yield unnamed
        elif given["data-dir"].where != f"{VARIABLE} ETCD_DATA_DIR":
            return
        # Beside a file, etcd ignores variables, such as those of Debian's unit.
        if (values := self._file_values) is not None:
            name = values.get("name", _DEFAULTS.name)
            yield values.get("data-dir", f"{name}.etcd")
            if "name" not in given or not given["name"].flag:
                yield values.get("data-dir", f"{name}.kvd")
