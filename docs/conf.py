"""Sphinx configuration."""

import re
from pathlib import Path

HERE = Path(__file__).parent

project = "kvd"
copyright = "the authors of kvd"
author = "the authors of kvd"
version = release = re.search(
    r'__version__ = "([^"]+)"', (HERE.parent / "kvd" / "__init__.py").read_text()
)[1]

extensions = ["sphinx_copybutton"]
exclude_patterns = ["_build"]

html_theme = "furo"
html_title = f"kvd {release}"

# In a console example, copy the commands without their prompts and output.
copybutton_prompt_text = "$ "
copybutton_line_continuation_character = "\\"
