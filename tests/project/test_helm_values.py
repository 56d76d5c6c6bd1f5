"""Every value of the chart has an example, which ``make helm-values`` tries."""

import json

import pytest
import yaml

from tests.long.kubernetes.changes import CHANGES, read_table
from tests.long.kubernetes.release import CHART

SCHEMA = json.loads((CHART / "values.schema.json").read_text())


def value_names(schema, prefix=""):
    """Yield the dotted names of the innermost values that a schema describes."""
    for name, inner in schema["properties"].items():
        if inner is False:  # The chart forbids this value.
            continue
        if "properties" in inner:
            yield from value_names(inner, f"{prefix}{name}.")
        else:
            yield prefix + name


def contains(group, name):
    return f"{name}.".startswith(f"{group}.")


def test_schema_describes_every_default_value():
    def check(schema, values):
        for name, value in values.items():
            if "properties" in (inner := schema["properties"][name]):
                check(inner, value)

    check(SCHEMA, yaml.safe_load((CHART / "values.yaml").read_text()))


def test_every_row_of_the_table_has_an_example():
    assert set() < read_table().keys() <= CHANGES.keys()


@pytest.mark.parametrize("value", list(value_names(SCHEMA)))
def test_value_is_named_by_an_example_that_changes_it(value):
    assert any(
        any(contains(group, value) for group in row.split(", "))
        and any(contains(value, name) for name in change.names)
        for row, change in CHANGES.items()
    ), "add it to an example in tests/long/kubernetes/changes.py"
