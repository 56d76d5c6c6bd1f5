"""
Removes passwords from the command line that other users see in the process list.

Linux shows whatever is in the memory that held the arguments at the start. Python has
long since copied them, so that memory can be overwritten. This happens before the
command line is parsed, because importing the parser takes most of a command's time.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress

_USER_OPTIONS = frozenset({"u", "user", "username", "from-user", "to-user"})
# proc(5) numbers arg_start and arg_end 48 and 49, and the field after the name 3.
_ARGUMENT_ADDRESSES = slice(48 - 3, 50 - 3)


def without_passwords(words: Sequence[str]) -> Iterator[str]:
    """Yield the words of a command line, each without the password that it has."""
    option = ""  # whose value is the next word
    creates_user = has_user = False
    for word in words:
        name, equals, _ = word.lstrip("-").partition("=")
        is_option = word.startswith("-")
        if option == "password":
            yield ""
        elif is_option and equals and name == "password":
            yield word[: word.index("=") + 1]
        elif (
            option in _USER_OPTIONS
            or (is_option and name in _USER_OPTIONS)
            or word.startswith("-u")
            or creates_user
        ):
            yield "".join(word.partition(":")[:2])
        else:
            yield word
        option = name if is_option and not equals else ""
        creates_user = creates_user or (has_user and word == "add")
        has_user = has_user or word == "user"


def hide_passwords(words: Sequence[str]) -> None:
    """
    Overwrite this process's command line if it has a password, where that is possible.

    :param words: the whole command line, including the interpreter.
    """
    shown = list(without_passwords(words))
    if shown == list(words):
        return
    with suppress(OSError):  # Other systems have no such files.
        with open("/proc/self/stat", "rb") as status:
            fields = status.read().rpartition(b")")[2].split()
        start, end = map(int, fields[_ARGUMENT_ADDRESSES])
        line = b"\0".join(map(os.fsencode, shown))
        with open("/proc/self/mem", "r+b", buffering=0) as memory:
            memory.seek(start)
            memory.write(line.ljust(end - start, b"\0")[: end - start])
