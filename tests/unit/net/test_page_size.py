"""The number of keys in each page of a range."""

import pytest

from kvd.net.page_size import PageSize


def sizes_after_pages(size, bytes_per_key, pages):
    sizes = []
    for _ in range(pages):
        size.on_page(size.keys, size.keys * bytes_per_key)
        sizes.append(size.keys)
    return sizes


def test_pages_of_small_keys_grow_in_steps_to_the_maximum():
    assert sizes_after_pages(PageSize(1, 100, 1 << 20), 10, 5) == [4, 16, 64, 100, 100]


@pytest.mark.parametrize(("bytes_per_key", "keys"), [(0, 100), (675, 10), (10**6, 1)])
def test_next_page_fits_the_response_size(bytes_per_key, keys):
    assert sizes_after_pages(PageSize(500, 500, 10_000), bytes_per_key, 1) == [keys]


def test_page_that_is_too_large_is_retried_once_with_a_single_key():
    size = PageSize(100, 100, 1 << 20)
    assert (size.on_too_large(), size.keys) == (True, 1)
    assert (size.on_too_large(), size.keys) == (False, 1)
    assert sizes_after_pages(size, 10, 2) == [4, 16]
