"""
Applies etcdctl's environment variables, and warns where etcdctl would act differently.

A flag or variable of etcdctl either means the same in kvctl, or is reported. click
reports the unknown flags.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import click

from kvd.cli.kvctl.command import ParsedCommand
from kvd.cli.kvctl.flags import GLOBAL_OPTIONS

_PREFIXES: Final = ("KVCTL_", "ETCDCTL_")
_SHARED: Final = "ENDPOINTS DISCOVERY_SRV DISCOVERY_SRV_NAME INSECURE_DISCOVERY"
_V2_NAMES: Final = "ENDPOINT PEERS CA_FILE CERT_FILE KEY_FILE USERNAME"
_V3_NAMES: Final = "CACERT CERT KEY USER PASSWORD"
_V3_ONLY: Final = "WRITE_OUT COMMAND_TIMEOUT DIAL_TIMEOUT DEBUG"
_VARIABLES: Final = {
    "2": f"{_SHARED} {_V2_NAMES} {_V3_NAMES}".split(),
    "3": f"{_SHARED} {_V3_NAMES} {_V3_ONLY} {_V2_NAMES}".split(),
}
"""The variables of each API version, in order of precedence. Each names its flag."""
_OPTIONS: Final = {name: option for option in GLOBAL_OPTIONS for name in option.opts}
_ENDPOINT_FLAGS: Final = frozenset({"endpoints", "endpoint", "peers"})


def _flag_name(variable: str) -> str:
    return f"--{variable.lower().replace('_', '-')}"


def apply_environment(
    parsed: ParsedCommand, environ: Mapping[str, str]
) -> ParsedCommand:
    """
    Take the global options that are not on the command line from the environment.

    :raises click.UsageError: if a variable is invalid.
    """
    values, variables = {**parsed.values}, {}
    settled = {flag for flag in parsed.given if values[flag] != ""}
    if ":" in str(values["username"]):
        settled.add("password")
    for prefix in _PREFIXES:
        for name in _VARIABLES[str(values["api"])]:
            option, text = _OPTIONS[_flag_name(name)], environ.get(prefix + name)
            flag = option.opts[0].lstrip("-")
            synonyms = _ENDPOINT_FLAGS if flag in _ENDPOINT_FLAGS else {flag}
            if not text or settled & synonyms:
                continue
            try:
                values[flag] = option.type.convert(text, None, None)
            except click.BadParameter as error:
                raise click.UsageError(f"{prefix}{name}: {error.message}") from None
            variables[flag] = prefix + name
            settled.add(flag)
    # With this variable, the words that kvctl takes as keys are etcdctl's command.
    is_watch = values["api"] == "3" and parsed.path[1] == "watch"
    if is_watch and environ.get("ETCDCTL_WATCH_KEY"):
        raise click.UsageError("unset ETCDCTL_WATCH_KEY, and give KEY as an argument")
    return parsed._replace(values=values, variables=variables)


def find_differences(
    parsed: ParsedCommand, argv: Sequence[str], environ: Mapping[str, str]
) -> Iterator[str]:
    """Yield a warning for each part of an invocation that etcdctl reads differently."""
    api, name = str(parsed.values["api"]), parsed.path[1]
    for variable in sorted(environ):
        is_known = variable.partition("_")[2] in {"API", *_VARIABLES[api]}
        if variable.startswith(_PREFIXES) and environ[variable] and not is_known:
            yield f"ignoring {variable}, which kvctl --api {api} does not support"
    if api == "2":
        return
    command = parsed.args[1:] if name == "lock" else parsed.trailing
    flags = [word.partition("=")[0] for word in argv]
    own, passed = flags[: len(argv) - len(command)], flags[len(argv) - len(command) :]
    if own.count("--endpoints") > 1:
        yield "only the last --endpoints is used; separate several URLs with commas"
    if name == "member" and parsed.values["output"] != "simple":
        source = parsed.variables.get("output", "--write-out")
        yield f"ignoring {source}, which kvctl member does not support"
    # etcdctl takes its flags, and the first "--", even from the command of a lock.
    taken = {"--", "--ttl", *map(_flag_name, f"{_SHARED} {_V3_NAMES}".split())}
    if "--" not in own and (found := [flag for flag in passed if flag in taken]):
        yield (
            f"{found[0]} is passed to {command[0]}; put kvctl's own options, and then "
            f"--, before {command[0]}"
        )
