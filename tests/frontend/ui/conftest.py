import pytest

from tests.frontend.ui.page import UiPort


@pytest.fixture
def page():
    return UiPort()
