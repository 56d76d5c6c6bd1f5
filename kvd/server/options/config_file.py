"""
Parses the configuration file, a YAML or JSON mapping from option names to values.

Values are kept as literal text, so YAML's rules for dates and octal numbers do not
alter them. Only ``null`` is special, and means that the option is not set. Integers are
also recorded in plain digits, because etcd's files use numbers where its flags use text
(``7200000000000`` for ``2h``), and templates write large numbers as
``8.589934592e+09``.
"""

from __future__ import annotations

from decimal import Decimal, InvalidOperation
from typing import Final, Protocol

import attrs
import yaml

from kvd.config.setting import FILE_BYTES_MAX, Setting, quote_for_log
from kvd.errors import ConfigError
from kvd.server.options.names import SECTIONS

_DEPTH_MAX: Final = 8
_NULL: Final = "tag:yaml.org,2002:null"
_EMPTY_VALUES: Final = frozenset({"", "false", "[]", "{}"})
_DIGITS_MAX: Final = 19


class _YamlPosition(Protocol):
    line: int
    column: int


def parse_config_file(data: bytes, path: str) -> tuple[dict[str, Setting], list[str]]:
    """
    Parse a configuration file into settings by option name, and a list of errors.

    :raises ConfigError: the file is not a valid YAML mapping. The message includes the
        path, line and column.
    """
    if len(data) > FILE_BYTES_MAX:
        raise ConfigError(
            f"{path}: the configuration file is larger than {FILE_BYTES_MAX} bytes"
        )
    text = _decode_utf8(data, path)
    try:
        _check_depth_and_aliases(text, path)
        root = yaml.compose(text, Loader=yaml.SafeLoader)
    except yaml.reader.ReaderError as error:
        location = _format_text_offset(text, error.position)
        raise ConfigError(
            f"{path}{location}: this character is not allowed in YAML"
        ) from None
    except yaml.MarkedYAMLError as error:
        location = _format_yaml_position(error.problem_mark or error.context_mark)
        reason = quote_for_log(error.problem or error.context or "syntax error")[1:-1]
        if error.problem_mark and text.startswith("\t", error.problem_mark.index):
            reason = "found a tab; replace it with spaces"
        raise ConfigError(f"{path}{location}: not valid YAML: {reason}") from None
    # PyYAML raises a plain ValueError for some input, such as an invalid code point.
    except ValueError as error:
        raise ConfigError(f"{path}: not valid YAML: {error}") from None
    if root is None or root.tag == _NULL:
        return {}, []
    if not isinstance(root, yaml.MappingNode):
        raise ConfigError(
            f"{path}:1:1: expected a YAML mapping with lines such as name: value"
        )
    options: dict[str, Setting] = {}
    problems: list[str] = []
    _read_options(root, path, "", options, problems)
    return options, problems


def _read_options(
    root: yaml.MappingNode,
    path: str,
    section: str,
    options: dict[str, Setting],
    problems: list[str],
) -> None:
    names = SECTIONS.get(section, {})
    for key, value in root.value:
        where = f"{path}:{key.start_mark.line + 1}"
        if not isinstance(key, yaml.ScalarNode):
            problems.append(f"{where}: expected an option name")
            continue
        name = names.get(key.value, f"{section}: {key.value}") if section else key.value
        if name in options:
            first = options[name].where
            problems.append(f"{where}: {name} is set twice, first at {first}")
            options[name] = attrs.evolve(options[name], is_repeated=True)
        elif value.tag == _NULL:
            pass
        elif name not in SECTIONS:
            options[name] = _setting_from_node(value, where)
        elif isinstance(value, yaml.MappingNode):
            _read_options(value, path, name, options, problems)
        else:
            problems.append(
                f"{where}: {name}: expected a mapping with lines such as cert-file: "
                "path"
            )


def _setting_from_node(node: yaml.Node, where: str) -> Setting:
    if isinstance(node, yaml.ScalarNode):
        return Setting(str(node.value), where, number=_integer_digits(node))
    if isinstance(node, yaml.SequenceNode):
        items = [
            _setting_from_node(item, where) for item in node.value if item.tag != _NULL
        ]
        return Setting(
            ",".join(item.text for item in items),
            where,
            nested=any(item.nested for item in items),
        )
    pairs = [
        (str(key.value), _setting_from_node(value, where).text)
        for key, value in node.value
        if value.tag != _NULL
    ]
    text = ",".join(f"{key}={text}" for key, text in pairs if text not in _EMPTY_VALUES)
    return Setting(text, where, nested=True)


def _integer_digits(node: yaml.ScalarNode) -> str:
    """Return an unquoted YAML integer in plain digits, or "" for any other value."""
    try:
        number = Decimal(node.value if node.style is None else "")
    except InvalidOperation:
        return ""
    whole = number.is_finite() and number.adjusted() < _DIGITS_MAX and number % 1 == 0
    return f"{number:.0f}" if whole else ""


def _check_depth_and_aliases(text: str, path: str) -> None:
    """Reject deep nesting and YAML aliases, which can make a small file expensive."""
    depth = 0
    for event in yaml.parse(text, Loader=yaml.SafeLoader):
        reason = ""
        if isinstance(event, yaml.AliasEvent):
            reason = "aliases are not supported"
        elif isinstance(event, yaml.CollectionStartEvent):
            depth += 1
            reason = "nested too deeply" if depth > _DEPTH_MAX else ""
        elif isinstance(event, yaml.CollectionEndEvent):
            depth -= 1
        if reason:
            raise ConfigError(
                f"{path}{_format_yaml_position(event.start_mark)}: {reason}"
            )


def _decode_utf8(data: bytes, path: str) -> str:
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        location = _format_text_offset(
            data[: error.start].decode("utf-8-sig"), error.start
        )
        found = f"{data[error.start]:#04x}"
        raise ConfigError(
            f"{path}{location}: expected UTF-8, found byte {found}"
        ) from None


def _format_text_offset(text: str, position: int) -> str:
    """Return ``:line:column``, counted from 1, for an offset in the text."""
    lines = text[:position].split("\n")
    return f":{len(lines)}:{len(lines[-1]) + 1}"


def _format_yaml_position(mark: _YamlPosition | None) -> str:
    return f":{mark.line + 1}:{mark.column + 1}" if mark else ""
