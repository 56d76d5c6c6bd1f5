"""
Parses the configuration file, a YAML or JSON mapping from option names to values.

Values are kept as literal text, so YAML's rules for dates and octal numbers do not
alter them. Only ``null`` is special, and means that the option is not set. Integers are
also recorded in plain digits, because etcd's files use numbers where its flags use text
(``7200000000000`` for ``2h``), and templates write large numbers as
``8.589934592e+09``.
"""

from collections.abc import Iterator
from decimal import Decimal, InvalidOperation
from typing import Final

import attrs
import yaml

from kvd.base.gocompat.strings import printable
from kvd.config.setting import Setting
from kvd.errors import ConfigError
from kvd.server.options.names import SECTIONS
from kvd.server.options.yaml_document import NULL, lookalike_hint, read_document

_MERGE: Final = "tag:yaml.org,2002:merge"
_EMPTY_VALUES: Final = frozenset({"", "false", "[]", "{}"})
_DIGITS_MAX: Final = 19


def parse_config_file(data: bytes, path: str) -> tuple[dict[str, Setting], list[str]]:
    """
    Parse a configuration file into settings by option name, and a list of errors.

    :raises ConfigError: the file is not a valid YAML mapping. The message includes the
        path, line and column.
    """
    root = read_document(data, path)
    if root is None:
        return {}, []
    if not isinstance(root, yaml.MappingNode):
        raise ConfigError(
            f"{path}:1:1: expected a YAML mapping with lines such as name: value"
            + lookalike_hint(data, root.end_mark.line)
        )
    reader = _OptionReader(data, path)
    reader.read_mapping(root, section="")
    return reader.options, reader.problems


@attrs.frozen
class _OptionReader:
    """Collects the options and the mistakes in a file's mappings."""

    _data: bytes
    _path: str
    options: dict[str, Setting] = attrs.field(factory=dict)
    problems: list[str] = attrs.field(factory=list)

    def read_mapping(self, mapping: yaml.MappingNode, section: str) -> None:
        for key, value in _pairs(mapping):
            where = f"{self._path}:{key.start_mark.line + 1}"
            if not isinstance(key, yaml.ScalarNode):
                self.problems.append(f"{where}: expected an option name")
                continue
            name = key.value
            if section:
                name = SECTIONS[section].get(name, f"{section}: {name}")
            if value.tag == NULL:
                pass
            elif name not in SECTIONS:
                self._add(name, _setting_from_node(value, where))
            elif isinstance(value, yaml.MappingNode):
                self.read_mapping(value, name)
            else:
                self.problems.append(
                    f"{where}: {name}: expected a mapping with lines such as "
                    f"cert-file: path{lookalike_hint(self._data, value.end_mark.line)}"
                )

    def _add(self, name: str, given: Setting) -> None:
        first = self.options.setdefault(name, given)
        if first.text != given.text:
            self.problems.append(
                f"{given.where}: {printable(name)} is set twice, first at {first.where}"
            )
            self.options[name] = attrs.evolve(first, is_repeated=True)


def _pairs(mapping: yaml.MappingNode) -> Iterator[tuple[yaml.Node, yaml.Node]]:
    """Yield a mapping's own pairs, and then the others that ``<<`` merges into it."""
    names: set[str] = set()
    merged: list[yaml.MappingNode] = []
    for key, value in mapping.value:
        sources = value.value if isinstance(value, yaml.SequenceNode) else [value]
        are_mappings = all(isinstance(item, yaml.MappingNode) for item in sources)
        if key.tag == _MERGE and are_mappings:
            merged += sources
        else:
            names.add(str(key.value))
            yield key, value
    for source in merged:
        inherited = [pair for pair in _pairs(source) if str(pair[0].value) not in names]
        names.update(str(key.value) for key, _ in inherited)
        yield from inherited


def _setting_from_node(node: yaml.Node, where: str) -> Setting:
    if isinstance(node, yaml.ScalarNode):
        return Setting(str(node.value), where, number=_integer_digits(node))
    if isinstance(node, yaml.SequenceNode):
        items = [
            _setting_from_node(item, where) for item in node.value if item.tag != NULL
        ]
        return Setting(
            ",".join(item.text for item in items),
            where,
            nested=any(item.nested for item in items),
        )
    pairs = [
        (str(key.value), _setting_from_node(value, where).text)
        for key, value in node.value
        if value.tag != NULL
    ]
    text = ",".join(f"{key}={text}" for key, text in pairs if text not in _EMPTY_VALUES)
    return Setting(text, where, nested=True)


def _integer_digits(node: yaml.ScalarNode) -> str:
    """Return an unquoted YAML integer in plain digits, or "" for any other value."""
    text = "" if node.style else node.value
    try:
        number = Decimal(int(text, 16) if text.startswith("0x") else text)
    except InvalidOperation, ValueError:
        return ""
    whole = number.is_finite() and number.adjusted() < _DIGITS_MAX and number % 1 == 0
    return f"{number:.0f}" if whole else ""
