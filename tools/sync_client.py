"""
Generates the methods of ``kvd/client/sync.py`` that ``aio.py`` also has.

Run ``python tools/sync_client.py`` after editing ``aio.py``. Each method is copied
without ``async`` and ``await``, as a plain definition that readers and tools can see.
The methods in ``SEPARATE`` and everything outside of methods are left as they are.
"""

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

CLIENT: Final = Path(__file__).parents[1] / "kvd" / "client"
SEPARATE: Final = frozenset(
    {
        "Client._forward_lock",
        "Client.scan",
        "Client.watch",
        "Election.lead",
        "Held._cancel_block_if_lost",
        "_Proxy._forward_acquisition",
    }
)
"""The methods that differ in more than the waiting, besides the special methods."""

_REPLACEMENTS: Final = (
    (r"^    async def ", "    def "),
    (r"\bawait (?=self\.|_run_in_reactor_thread\()", ""),
    (r"-> Opening\[(.*)\]:$", r"-> \1:"),
)


def _methods(tree: ast.ClassDef) -> dict[str, range]:
    """Return the line numbers of a class's generated methods, counting from 0."""
    return {
        node.name: range(
            min(it.lineno for it in (node, *node.decorator_list)) - 1,
            node.end_lineno or node.lineno,
        )
        for node in tree.body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and not node.name.startswith("__")
        and f"{tree.name}.{node.name}" not in SEPARATE
    }


def _classes(source: str) -> dict[str, ast.ClassDef]:
    return {
        it.name: it for it in ast.parse(source).body if isinstance(it, ast.ClassDef)
    }


def _blocking_version(source: str, lines: range) -> str:
    text = "".join(source.splitlines(keepends=True)[lines.start : lines.stop])
    for pattern, replacement in _REPLACEMENTS:
        text = re.sub(pattern, replacement, text, flags=re.MULTILINE)
    return text


def _edits(asynchronous: str, blocking: str) -> Iterator[tuple[range, str]]:
    """Yield the lines of ``sync.py`` to replace, and the text for each."""
    originals = _classes(asynchronous)
    for name, tree in _classes(blocking).items():
        wanted, present = _methods(originals[name]), _methods(tree)
        for method, lines in present.items():
            yield lines, _blocking_version(asynchronous, wanted.get(method, range(0)))
        added = [lines for method, lines in wanted.items() if method not in present]
        end = tree.end_lineno or tree.lineno
        texts = [f"\n{_blocking_version(asynchronous, lines)}" for lines in added]
        yield range(end, end), "".join(texts)


def generate(asynchronous: str, blocking: str) -> str:
    """Return the source of ``sync.py`` with up-to-date methods, but unformatted."""
    lines = blocking.splitlines(keepends=True)
    for replaced, text in reversed(list(_edits(asynchronous, blocking))):
        lines[replaced.start : replaced.stop] = [text]
    return "".join(lines)


def main() -> None:
    target = CLIENT / "sync.py"
    sources = (path.read_text("utf-8") for path in (CLIENT / "aio.py", target))
    target.write_text(generate(*sources), "utf-8")
    subprocess.run([sys.executable, "-m", "ruff", "format", "-q", target], check=True)


if __name__ == "__main__":
    main()
