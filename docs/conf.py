"""Sphinx configuration."""

import builtins
import re
import sys
from pathlib import Path

from docutils import nodes
from sphinx import addnodes
from zope.interface.interface import InterfaceClass

HERE = Path(__file__).parent
sys.path.append(str(HERE))  # for the extension kvctl_help

project = "kvd"
copyright = "the authors of kvd"
author = "the authors of kvd"
version = release = re.search(
    r'__version__ = "([^"]+)"', (HERE.parent / "kvd" / "__init__.py").read_text()
)[1]

extensions = ["sphinx.ext.autodoc", "sphinx_copybutton", "kvctl_help"]
exclude_patterns = ["_build"]

html_theme = "furo"
html_title = f"kvd {release}"
html_static_path = ["_static"]
html_css_files = ["manual.css"]
html_search_scorer = str(HERE / "search-scorer.js")

# In a console example, copy the commands without their prompts and output.
copybutton_prompt_text = "$ "
copybutton_line_continuation_character = "\\"

autodoc_default_options = {"members": True, "inherited-members": True}
autodoc_inherit_docstrings = False
python_use_unqualified_type_names = True
maximum_signature_line_length = 88
toc_object_entries_show_parents = "hide"

# autodoc shows a Zope interface by its repr, and has no hook for a property's type.
InterfaceClass.__repr__ = lambda interface: interface.__identifier__


def skip_member(app, what, name, obj, skip, options):
    """Omit members that are inherited from other libraries."""
    if what == "module":
        return None
    # A property keeps its function in fget, and a cached_property in func.
    function = getattr(obj, "fget", None) or getattr(obj, "func", obj)
    owner = getattr(function, "__module__", None) or ""
    return None if owner.startswith("kvd.") else True


def name_base_exception(app, what, name, obj, options, lines):
    """Show which ``except`` clause also catches an exception."""
    if what == "exception":
        base = obj.__bases__[-1]
        lines += ["", f":Base class: :exc:`~{base.__module__}.{base.__name__}`", ""]


def tidy_signature(app, what, name, obj, options, signature, returns):
    """Hide internal constructors, and the reprs of functions and factory defaults."""
    if what == "class" and re.search(r"\b(Proxy|ClientSession)\b", signature or ""):
        return "", None
    unprintable = r"<(?:function|class) [^,]*>|\bNOTHING\b"
    return signature and re.sub(unprintable, "...", signature), returns


def ignore_external_reference(app, domain, node):
    """Accept unresolved types in signatures, and references to built-ins."""
    parent = node.parent
    while parent is not None and not isinstance(parent, addnodes.desc_signature):
        parent = parent.parent
    is_builtin = hasattr(builtins, node["reftarget"].removeprefix("builtins."))
    return True if node["refdomain"] == "py" and (parent or is_builtin) else None


def index_error_messages(app, doctree):
    """Index the first column of each table of messages, so that a search finds it."""
    rows = [
        row
        for table in doctree.findall(nodes.table)
        if "messages" in table["classes"]
        for row in table.findall(nodes.row)
    ]
    anchors = {}
    for number, row in enumerate(rows):
        anchor = f"message-{number}"
        row["ids"].append(anchor)
        for literal in row[0].findall(nodes.literal):
            anchors.setdefault(" ".join(literal.astext().split()), anchor)
    # Unlike index entries, objects stay searchable after an incremental build.
    for message, anchor in anchors.items():
        app.env.get_domain("std").note_object("message", message, anchor)


def setup(app):
    app.add_crossref_type("message", "message", objname="error message")
    app.connect("doctree-read", index_error_messages)
    app.connect("autodoc-skip-member", skip_member)
    app.connect("autodoc-process-docstring", name_base_exception)
    app.connect("autodoc-process-signature", tidy_signature)
    app.connect("warn-missing-reference", ignore_external_reference)
