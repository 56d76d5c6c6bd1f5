"""Finds values that are well formed, but would not do what their author meant."""

from collections.abc import Iterator, Mapping
from typing import Final

from kvd.config import Config
from kvd.config.options import BY_NAME
from kvd.config.setting import Setting, describe_character, format_problem
from kvd.config.values import Milliseconds, split_list

# If such a list is empty, anyone is allowed.
_ALLOW_LISTS: Final = (
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "host-whitelist",
)
# If such a list is empty, a new member does not find its cluster.
_PEER_LISTS: Final = ("discovery-endpoints", "autopilot-peers")
_SWITCH_WORDS: Final = frozenset({"true", "false", "yes", "no", "on", "off", "none"})
_QUOTES: Final = "\"'`\xab\xbb\u2018\u2019\u201a\u201c\u201d\u201e"
# The characters without a width, except the joiners that some scripts need.
_INVISIBLE: Final = (
    "\xad\u200b\u200e\u200f\u202a\u202b\u202c\u202d\u202e"
    "\u2060\u2066\u2067\u2068\u2069\ufeff"
)
_MILLISECOND_NS: Final = 1_000_000


def value_problems(given: Mapping[str, Setting]) -> Iterator[str]:
    """Yield an error for each value that is wrong at any start."""
    yield from _empty_list_problems(given, _ALLOW_LISTS)
    yield from _switch_word_problems(given, ("audit-log", "log-outputs"))


def first_start_value_problems(
    config: Config, given: Mapping[str, Setting]
) -> Iterator[str]:
    """
    Yield an error for each value that would lead a new member away from its data.

    A member that has data is let through, since a correction could hide that data.
    """
    yield from _empty_list_problems(given, _PEER_LISTS)
    yield from _switch_word_problems(given, ("data-dir", "wal-dir"))
    for option in ("data-dir", "wal-dir", "backup-url", "restore-from"):
        advice = "remove it, or add a final / if it belongs to the path"
        yield from _stray_character_problems(given, option, _QUOTES, advice)
    if "data-dir" not in given:
        advice = "remove it, or set data-dir, whose default is derived from the name"
        yield from _stray_character_problems(given, "name", _QUOTES, advice)
    # A member that joins must keep its cluster's token, however odd. Quotes are
    # visible, and harmless if all members have them.
    if config.initial_cluster_state == "new" and not config.autopilot:
        for option in ("initial-cluster-token", "discovery-token"):
            yield from _stray_character_problems(given, option, "", "remove it")


def value_warnings(given: Mapping[str, Setting]) -> Iterator[str]:
    """Yield a warning for each duration in a file that seems to lack its unit."""
    for option, setting in given.items():
        is_duration = isinstance(BY_NAME[option].kind, Milliseconds)
        if is_duration and 0 < int(setting.number or 0) < _MILLISECOND_NS:
            yield format_problem(
                given,
                option,
                "using 1ms, because a plain number means nanoseconds, as in etcd; add "
                f"a unit, as in {setting.number}ms or {setting.number}s",
            )


def _empty_list_problems(
    given: Mapping[str, Setting], options: tuple[str, ...]
) -> Iterator[str]:
    """Reject a list such as ``,,``, from a template whose variables are not set."""
    for option in options:
        if (
            option in given
            and given[option].text
            and not split_list(given[option].text)
        ):
            message = "the list has no items; add one, or remove the option"
            yield format_problem(given, option, message)


def _switch_word_problems(
    given: Mapping[str, Setting], options: tuple[str, ...]
) -> Iterator[str]:
    """Reject a word such as ``false`` where kvd would create a file of that name."""
    for option in options:
        if option in given and given[option].text.lower() in _SWITCH_WORDS:
            yield format_problem(
                given,
                option,
                "expected a path, not a switch; remove the option to get its default, "
                f"or write ./{given[option].text} for a file of that name",
            )


def _stray_character_problems(
    given: Mapping[str, Setting], option: str, quotes: str, advice: str
) -> Iterator[str]:
    """Reject what pasting or quoting leaves behind. Inner spaces and quotes pass."""
    text = given[option].text if option in given else ""
    for position, character in enumerate(text):
        is_end = position in {0, len(text) - 1}
        starts_comment = text.startswith("#", position + 1)
        if (
            character in _INVISIBLE
            or (character in quotes and is_end)
            or (character.isspace() and (is_end or starts_comment))
        ):
            message = f"found a stray {describe_character(character)}; {advice}"
            yield format_problem(given, option, message)
            return
