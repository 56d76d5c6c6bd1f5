"""Recognizes a name that is a misspelling of another."""


def is_within_one_typo(name: str, intended: str) -> bool:
    """
    Return whether two names differ by at most one wrong, missing or extra character, or
    by one pair of swapped neighbors.
    """
    if abs(len(name) - len(intended)) > 1:
        return False
    same = 0
    while same < len(name) and intended.startswith(name[same], same):
        same += 1
    rest, wanted = name[same:], intended[same:]
    return (
        rest[1:] == wanted[1:]
        or rest == wanted[1:]
        or rest[1:] == wanted
        or rest[1::-1] + rest[2:] == wanted
    )
