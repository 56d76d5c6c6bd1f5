"""The bytes that editors and shells write for a line of text."""

import pytest


def saved_forms(line: str) -> list[object]:
    """Return one pytest parameter for each way to save a line."""
    forms = {
        "printf": line.encode(),
        "echo": f"{line}\n".encode(),
        "CRLF": f"{line}\r\n".encode(),
        "blank lines after it": f"{line}\n\n\n".encode(),
        "cmd.exe echo": f"{line} \r\n".encode(),
        "pasted from a page": f" {line}\xa0\u200b\n".encode(),
        "UTF-8 with BOM": f"{line}\r\n".encode("utf-8-sig"),
        "PowerShell": f"\ufeff{line}\r\n".encode("utf-16-le"),
        "UTF-16 big endian": f"\ufeff{line}\n".encode("utf-16-be"),
        "UTF-16 without BOM": f"{line}\r\n".encode("utf-16-le"),
    }
    return [pytest.param(data, id=name) for name, data in forms.items()]
