"""
The ``kvctl`` console script, also run by ``python -m kvd.cli.kvctl``.

Imports take most of a command's run time, so Ctrl-C in a shell loop usually arrives
during them. SIGINT is reset to its default action first, to avoid a traceback.
"""

from __future__ import annotations

import signal


def main() -> None:
    """Run the program, and exit with its status."""
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    from kvd.cli.kvctl import program  # noqa: PLC0415 -- see above

    program.main()


if __name__ == "__main__":
    main()
