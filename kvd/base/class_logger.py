"""A logger for class attributes that does not keep the class's instances alive."""

from twisted.logger import Logger


class ClassLogger(Logger):
    """
    A ``Logger`` whose ``log_source`` is the class that holds it, never an instance.

    Twisted buffers 65,536 events until an application begins logging, which some never
    do. One event that names a component would keep a stopped member's store in memory.
    """

    def __get__(self, instance: object, owner: type | None = None) -> Logger:
        return super().__get__(None, owner)
