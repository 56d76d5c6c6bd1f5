import pytest

from tests.frontend.ui.page import Page


@pytest.fixture
def page():
    return Page()
