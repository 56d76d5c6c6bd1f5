"""Patches an object that has ``__slots__``."""


def replace_method(instance, name, function):
    """Replace a method of one instance with a function that takes no ``self``."""
    base = type(instance)
    namespace = {"__slots__": (), name: staticmethod(function)}
    instance.__class__ = type(base.__name__, (base,), namespace)
