"""
Loads the configuration: flags over environment over file over default.

Nothing here touches the system: the environment, and how a file is read, are given.
"""

from __future__ import annotations

import difflib
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import attrs

from kvd.config import Config
from kvd.errors import ConfigError
from kvd.server.options.advertised_urls import with_reachable_urls
from kvd.server.options.checks import founding_problems, relation_problems
from kvd.server.options.config_file import read_document
from kvd.server.options.option import Setting, problem, shown
from kvd.server.options.schemes import scheme_warnings
from kvd.server.options.table import BY_NAME, DEPRECATED_NAMES, OLD_NAMES, OPTIONS
from kvd.server.options.unsupported_options import (
    NO_PART,
    UNHONOURED_BY_NAME,
    Unhonoured,
)
from kvd.server.options.values import Milliseconds, UnfitError, ValueType, Whole

FILE_FLAGS: Final = ("config", "config-file")
_FILE_VARIABLES: Final = ("KVD_CONFIG_FILE", "KVD_CONFIG", "ETCD_CONFIG_FILE")
_OTHER_VARIABLES: Final = frozenset({*_FILE_VARIABLES, "ETCD_UNSUPPORTED_ARCH"})
_PREFIXES: Final = ("ETCD_", "KVD_")
_EXPERIMENTAL: Final = "experimental-"
_DEFAULTS: Final = Config()


@attrs.frozen
class Loaded:
    """
    A validated configuration, as returned by :func:`load`.

    :ivar config: the configuration.
    :ivar warnings: messages to log. They do not prevent the member from starting.
    :ivar file: the name of the configuration file, or an empty string.
    :ivar given: the settings that were given explicitly, by option name.
    """

    config: Config
    warnings: tuple[str, ...]
    file: str
    given: Mapping[str, Setting]


def load(
    *,
    flags: Sequence[tuple[str, str]],
    environ: Mapping[str, str],
    read_file: Callable[[str], bytes],
    is_new: Callable[[str], bool],
    is_proxy: Callable[[str], bool] = lambda _: False,
    default_host: Callable[[], str] = str,
) -> Loaded:
    """
    Build and validate a configuration from flags, the environment and a file.

    :param flags: pairs of flag name (without leading dashes) and value, in command-line
        order.
    :param environ: the environment variables.
    :param read_file: returns the contents of the named configuration file.
    :param is_new: returns True if a data directory holds no member yet. The bootstrap
        options are validated only in that case.
    :param is_proxy: returns True if a data directory belongs to a proxy.
    :param default_host: returns this machine's address on the default route, or an
        empty string.
    :raises ConfigError: with one line for each problem, followed by any warnings.
    """
    gathered = _Gathered()
    path = _file_path(flags, environ, gathered)
    if path:
        gathered.add_file(path, read_file)
    gathered.add_environment(environ)
    gathered.add_flags(flags)
    config = _config(gathered)
    given, unsure = gathered.given, gathered.unsure()
    config, lines = with_reachable_urls(config, given, default_host)
    gathered.warnings.extend(lines)
    proxy = config.proxy != "off" or "proxy" in unsure
    if "data-dir" not in unsure:
        proxy = proxy or is_proxy(config.data_dir)
    gathered.problems.extend(relation_problems(config, given, unsure, proxy=proxy))
    gathered.warnings.extend(scheme_warnings(config))
    if not proxy and "data-dir" not in unsure and is_new(config.data_dir):
        founding = [*founding_problems(config, given, unsure)]
        gathered.problems.extend(founding)
        gathered.may_pass |= bool(founding)
    gathered.warn_of_noted()
    if gathered.problems:
        warnings = (f"warning: {line}" for line in gathered.warnings)
        raise ConfigError(
            [*gathered.problems, *warnings],
            unread=gathered.unread,
            may_pass=gathered.may_pass,
        )
    return Loaded(config, tuple(gathered.warnings), path, gathered.given)


class _Gathered:
    """The options of all sources, the stronger one last."""

    def __init__(self) -> None:
        self.given: dict[str, Setting] = {}
        self.warnings: list[str] = []
        self.problems: list[str] = []
        self.bad: set[str] = set()  # options whose own text is refused
        self.incomplete = False  # a file that may set more was not read
        self.unread = False  # a flag has a text that its option cannot read
        self.may_pass = False  # the disk with the file or the data may not be there yet
        self._noted: dict[str, Setting] = {}

    def unsure(self) -> frozenset[str]:
        """Options whose default stands in for a value that could not be read."""
        unsure = set(self.bad)
        if self.incomplete:
            unsure |= BY_NAME.keys() - self.given.keys()
        # The defaults of these two options follow from the name.
        if "name" in unsure:
            unsure |= {"data-dir", "initial-cluster"} - self.given.keys()
        if unsure & {"discovery", "discovery-srv"}:
            unsure |= {"initial-cluster"} - self.given.keys()
        return frozenset(unsure)

    def add_file(self, path: str, read_file: Callable[[str], bytes]) -> None:
        try:
            options, problems = read_document(read_file(path), path)
        except OSError as error:
            self.problems.append(f"config-file: {path}: {error.strerror or error}")
            self.incomplete = self.may_pass = True
        except ConfigError as error:
            self.problems.extend(error.problems)
            self.incomplete = True
        else:
            self.problems.extend(problems)
            for name, given in options.items():
                self._add(name, given)

    def add_environment(self, environ: Mapping[str, str]) -> None:
        """Add variables, KVD_ after ETCD_; an empty one is an unset one, as for etcd."""
        for variable in sorted(environ):
            prefix, _, rest = variable.partition("_")
            if (
                not variable.startswith(_PREFIXES)
                or not environ[variable]
                or variable in _OTHER_VARIABLES
            ):
                continue
            name = rest.lower().replace("_", "-")
            option = BY_NAME.get(name_of_today(name))
            where = f"environment variable {variable}"
            if option is not None and option.ours and prefix == "ETCD":
                self.warnings.append(
                    f"{where} is ignored because this is not an etcd option; set "
                    f"KVD_{rest} instead"
                )
            else:
                self._add(name, Setting(environ[variable], where))

    def add_flags(self, flags: Sequence[tuple[str, str]]) -> None:
        for name, text in flags:
            if name not in FILE_FLAGS:
                self._add(name, Setting(text, f"flag --{name}", flag=True))

    def refuse(self, name: str, error: ValueError, given: Setting) -> None:
        """Record a value that the option cannot have."""
        self.problems.append(problem({name: given}, name, str(error)))
        self.bad.add(name)
        if given.flag and not isinstance(error, UnfitError):
            self.unread = True

    def warn_of_noted(self) -> None:
        """Add one line for all options that have no effect and do no harm."""
        if self._noted:
            names = ", ".join(f"{name} ({g.where})" for name, g in self._noted.items())
            self.warnings.append(f"these options are {NO_PART}: {names}")

    def _add(self, name: str, given: Setting) -> None:
        if name in DEPRECATED_NAMES:
            self.warnings.append(
                f"option {name} is deprecated and will be removed in kvd 2.0; use "
                f"{DEPRECATED_NAMES[name]} instead ({given.where})"
            )
        name = name_of_today(name)
        if name in BY_NAME:
            before = self.given.get(name)
            if before is not None and "variable" in before.where:
                self.warnings.append(f"{name}: {given.where} overrides {before.where}")
            self.given[name] = given
        elif name in UNHONOURED_BY_NAME:
            self._add_unhonoured(UNHONOURED_BY_NAME[name], given)
        else:
            self.warnings.append(_unknown(name, given))

    def _add_unhonoured(self, option: Unhonoured, given: Setting) -> None:
        name = option.name
        try:
            if not given.nested and option.changes_nothing(_text(option.kind, given)):
                return
            if not option.refused:
                read(option.kind, given)
        except ValueError as error:
            self.refuse(name, error, given)
            return
        if option.refused:
            self.problems.append(problem({name: given}, name, option.why))
        elif option.noted:
            self._noted[name] = given
        else:
            self.warnings.append(
                f"option {name} is not supported and has no effect ({option.why}; "
                f"{given.where})"
            )


def read(kind: ValueType, given: Setting) -> object:
    """
    Read an option's text.

    :raises ValueError: what was expected instead.
    """
    if given.nested:
        raise ValueError("expected a single value or a list, not a YAML mapping")
    return kind.read(_text(kind, given))


def _text(kind: ValueType, given: Setting) -> str:
    """The text as it would stand in a flag: in etcd's files durations are nanoseconds."""
    if given.number and isinstance(kind, Milliseconds):
        return f"{given.number}ns"
    return given.number if given.number and isinstance(kind, Whole) else given.text


def _config(gathered: _Gathered) -> Config:
    """
    Make the configuration; defaults stand in for refused values, so that the rest is
    checked too.
    """
    values: dict[str, object] = {}
    for option in OPTIONS:
        given = gathered.given.get(option.name)
        if given is None:
            continue
        try:
            values[option.field] = read(option.kind, given)
        except ValueError as error:
            if given.text or given.flag or given.nested:
                gathered.refuse(option.name, error, given)
            else:  # an empty text in a file, as templates leave them: not set, as for etcd
                del gathered.given[option.name]
    name = values.get("name", _DEFAULTS.name)
    values.setdefault("data_dir", f"{name}.kvd")
    urls: object = _DEFAULTS.initial_advertise_peer_urls
    if name != _DEFAULTS.name:  # as etcd: with the name only, nothing else is wrong
        urls = values.get("initial_advertise_peer_urls", urls)
    discovered = values.get("discovery") or values.get("discovery_srv")
    values.setdefault("initial_cluster", () if discovered else ((name, urls),))
    return Config(**values)  # type: ignore[arg-type]  # each read by its own kind


def _file_path(
    flags: Sequence[tuple[str, str]], environ: Mapping[str, str], gathered: _Gathered
) -> str:
    named = [text for name, text in flags if name in FILE_FLAGS and text]
    if len(set(named)) > 1:
        gathered.problems.append(
            f"config-file: expected one file, got {' and '.join(map(shown, named))}"
        )
        gathered.incomplete = True
    named += [environ[name] for name in _FILE_VARIABLES if environ.get(name)]
    return named[0] if named else ""


def _unknown(name: str, given: Setting) -> str:
    near = nearest(name.replace("_", "-").lower())
    hint = f", did you mean {near}?" if near else ""
    return f"unknown option {shown(name)} is ignored{hint} ({given.where})"


def name_of_today(name: str) -> str:
    """
    Find the present name of an option; etcd 3.6 took ``experimental-`` from most that had it.

    An unknown name stays as it is.
    """
    name = DEPRECATED_NAMES.get(name) or OLD_NAMES.get(name, name)
    plain = name.removeprefix(_EXPERIMENTAL)
    option = BY_NAME.get(plain)
    is_known = plain in UNHONOURED_BY_NAME or (option is not None and not option.ours)
    return plain if is_known else name


def nearest(name: str) -> str:
    """Find the option that was probably meant, empty when there is none."""
    names = [*BY_NAME, *OLD_NAMES, *FILE_FLAGS]  # those that have an effect
    return next(iter(difflib.get_close_matches(name, names, n=1, cutoff=0.75)), "")
