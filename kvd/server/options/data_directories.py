"""
Finds the other directories that may hold a member's data.

The same settings can mean another directory to etcd than to kvd. A member that
overlooked the data there would serve an empty store.
"""

import shlex
from collections.abc import Iterator, Mapping
from typing import Final

import attrs

from kvd.config import Config
from kvd.config.setting import Setting
from kvd.server.options.machine import Machine
from kvd.server.options.sources import DEFAULT_PREFIX, VARIABLE, SettingsCollector

_DEFAULTS: Final = Config()


def choose_default_directory(
    config: Config, settings: SettingsCollector, machine: Machine
) -> Config:
    """Use etcd's default directory if only that has data, as after its restore."""
    etcd_default = f"{config.name}.etcd"
    if not _has_default_data_dir(settings.given):
        return config
    if not machine.data_directories.is_usable(etcd_default, config.wal_dir):
        return config
    if machine.data_directories.is_new(config.data_dir):
        return attrs.evolve(config, data_dir=etcd_default)
    settings.warnings.append(
        f"data-dir: using {config.data_dir}, and ignoring the restored data in "
        f"{etcd_default}. To use the restored data, stop this member and move "
        f"{config.data_dir} aside. Otherwise, move {etcd_default} aside"
    )
    return config


def hidden_data_problems(
    config: Config,
    settings: SettingsCollector,
    environ: Mapping[str, str],
    machine: Machine,
    *,
    is_embedded: bool,
) -> Iterator[str]:
    """For an empty data directory, yield an error if another may hold the data."""
    others = [_former_data_dir(settings.given, environ, is_embedded=is_embedded)]
    if not is_embedded:
        others += map(machine.expand_path, _etcd_directories(config, settings, machine))
    used = next(
        (
            other
            for other in others
            if other and not machine.data_directories.is_new(other)
        ),
        "",
    )
    if used:
        yield (
            f"data-dir: {config.data_dir} is empty, but {used} may hold this "
            f"member's data; set data-dir to {used}, or move that directory. "
            "If it is etcd's, kvd leaves it unchanged and says how to migrate it. "
            f"To start without that data, pass --data-dir "
            f"{shlex.quote(config.data_dir)}"
        )


def ignored_restore_problems(
    config: Config, settings: SettingsCollector, machine: Machine
) -> Iterator[str]:
    """
    For a directory with data, yield an error if a restore was meant to replace it.

    etcd's recovery scripts remove and restore only etcd's directory. An older restore
    is left from a drill, and must not stop the member at an unattended restart.
    """
    if machine.data_directories.is_unused_restore(config.data_dir, config.wal_dir):
        return
    for other in dict.fromkeys(_etcd_directories(config, settings, machine)):
        restore = machine.expand_path(other)
        is_unused = machine.data_directories.is_unused_restore(restore, config.wal_dir)
        if is_unused and machine.data_directories.is_newer(
            restore, config.data_dir, config.wal_dir
        ):
            yield (
                f"data-dir: {restore} was restored after the last use of "
                f"{config.data_dir}; move aside the one that you do not want"
            )


def _has_default_data_dir(given: Mapping[str, Setting]) -> bool:
    return "data-dir" not in given or given["data-dir"].is_default


def _former_data_dir(
    given: Mapping[str, Setting], environ: Mapping[str, str], *, is_embedded: bool
) -> str:
    """Return a default directory that may have data despite these settings, or ""."""
    if "data-dir" not in given:
        # An embedded member's data can be in default.kvd, whatever its name.
        return _DEFAULTS.data_dir if is_embedded else ""
    if given["data-dir"].flag or environ.get("KVD_DATA_DIR"):
        return ""
    # The data can be in the image's default, despite the file and ETCD_DATA_DIR.
    return environ.get(f"{DEFAULT_PREFIX}DATA_DIR", "")


def _etcd_directories(
    config: Config, settings: SettingsCollector, machine: Machine
) -> Iterator[str]:
    """Yield the data directories that the same settings can mean to etcd's user."""
    given = settings.given
    if _has_default_data_dir(given):
        yield f"{config.name}.etcd"
        # A restore without --name writes here. Used data is another member's.
        unnamed = f"{_DEFAULTS.name}.etcd"
        if machine.data_directories.is_unused_restore(unnamed, config.wal_dir):
            yield unnamed
    elif given["data-dir"].where != f"{VARIABLE} ETCD_DATA_DIR":
        return
    # Beside a file, etcd ignores variables, such as those of Debian's unit.
    if (values := settings.file_values) is not None:
        name = values.get("name", _DEFAULTS.name)
        yield values.get("data-dir", f"{name}.etcd")
        if "name" not in given or not given["name"].flag:
            yield values.get("data-dir", f"{name}.kvd")
