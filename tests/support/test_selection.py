"""The plugin that selects test files by their source."""

import subprocess
import sys

from tests.support.pages import ROOT

SELECTED = {
    "test_itself.py": "# WANTED",
    "test_name.py": "from tests.kit.marked import NAME",
    "test_module.py": "from tests.kit import (\n    plain,\n    marked,\n)",
    "test_dotted.py": "import tests.kit.marked",
    "test_indirect.py": "from tests.kit import relay",
    "test_late.py": "def helper():\n    from tests.kit import marked",
    "kit/test_relative.py": "from .marked import NAME",
    "kit/deep/test_parent.py": "from ..marked import NAME",
    "fixtures/deep/test_conftest.py": "",
}
OTHERS = {
    "conftest.py": "# WANTED",
    "test_plain.py": "from tests.kit import plain",
    "kit/marked.py": "NAME = 'WANTED'",
    "kit/plain.py": "import tests.kit.plain",
    "kit/relay.py": "from . import marked",
    "fixtures/conftest.py": "from tests.kit import marked",
}


def test_file_is_selected_if_it_or_a_dependency_mentions_the_pattern(tmp_path):
    for name, text in (SELECTED | OTHERS).items():
        file = tmp_path / "tests" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"{text}\ndef test_it(): pass\n")
    (tmp_path / "selection.py").symlink_to(ROOT / "tests/support/selection.py")
    options = ["--import-mode=importlib", "--collect-only", "-qq", "--rootdir=."]
    options += ["-p", "selection", "--mentioning=WANTED", "tests"]

    output = subprocess.check_output(
        [sys.executable, "-m", "pytest", *options], cwd=tmp_path, text=True
    )

    assert set(output.strip().splitlines()) == {f"tests/{it}: 1" for it in SELECTED}
