"""Checks the output of ``programs/contract.py``."""

import re
from pathlib import Path

PROGRAMS = Path(__file__).with_name("programs")
CONTRACT = str(PROGRAMS / "contract.py")
FLAVOR_NAMES = ("blocking", "asyncio", "twisted")


def check_contract(output: str) -> None:
    """Require that no case failed, and that exactly the losses were logged, once."""
    assert not re.search(r"FAILED|Traceback|\wWarning", output), output
    expected = re.findall(r"^EXPECT (.*)", output, re.MULTILINE)
    logged = re.findall(r"^(lost the .*?): ", output, re.MULTILINE)
    assert expected, output
    assert sorted(logged) == sorted(expected), set(logged) ^ set(expected)
