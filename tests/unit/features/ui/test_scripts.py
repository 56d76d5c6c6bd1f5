"""Tests for the structure of the web UI's scripts (``docs/design/web-ui.rst``)."""

import posixpath
import re

from kvd.cli.kvctl.apis.transactions import NESTED_OPERATIONS_MAX, UNDO_CHANGES_MAX
from kvd.cli.kvctl.command import VALUE_BYTES_MAX
from kvd.features.ui.static_files import STATIC_DIRECTORY

SCRIPTS = {
    path.relative_to(STATIC_DIRECTORY).as_posix(): path.read_text()
    for path in STATIC_DIRECTORY.rglob("*.js")
    if path.parent.name != "vendor"
}
IMPORTS = [
    (name, posixpath.normpath(posixpath.join(name, "..", target)))
    for name, text in SCRIPTS.items()
    for target in re.findall(r'"(\.[^"]+\.js)"', text)
]
MAY_IMPORT = {
    "lib": {"vendor"},
    "data": {"lib"},
    "widgets": {"lib", "data"},
    "shell": {"lib", "data", "widgets"},
    "screens": {"lib", "data", "widgets"},
    "app.js": {"lib", "data", "widgets", "shell", "screens"},
}
TRANSPORTS = {"data/http.js", "data/gateway.js", "data/v2.js", "data/v3.js"}


def layer_of(name):
    return name.partition("/")[0]


def scripts_matching(pattern):
    return [name for name, text in SCRIPTS.items() if re.search(pattern, text)]


def test_scripts_import_only_from_their_own_and_lower_layers():
    for name, target in IMPORTS:
        layer = layer_of(name)
        assert layer_of(target) in {layer, *MAY_IMPORT[layer]}, (name, target)


def test_no_screen_imports_another():
    for name, target in IMPORTS:
        if layer_of(name) == layer_of(target) == "screens":
            assert name.split("/")[1] == target.split("/")[1], (name, target)


def test_only_the_data_layer_sends_requests():
    network = r"\bfetch\(|XMLHttpRequest|WebSocket|EventSource|sendBeacon"
    assert scripts_matching(network) == ["data/http.js"]
    users = {layer_of(name) for name, target in IMPORTS if target in TRANSPORTS}
    assert users == {"data"}


def test_every_exported_declaration_of_a_script_is_documented():
    assert not scripts_matching(r"(?<!\*/)\nexport \w")


def test_script_lines_have_at_most_88_columns():
    """Biome does not wrap comments or templates."""
    assert not scripts_matching(r"(?m)^.{89}")


def test_undo_has_the_limits_of_kvctl():
    constants = dict(re.findall(r"const (\w+_MAX) = (.*);", SCRIPTS["data/undo.js"]))
    assert constants == {
        "CHANGES_MAX": str(UNDO_CHANGES_MAX),
        "BYTES_MAX": f"{VALUE_BYTES_MAX >> 20} << 20",
        "GROUP_MAX": str(NESTED_OPERATIONS_MAX),
    }
