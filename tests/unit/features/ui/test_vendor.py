"""Tests for the web UI's vendored libraries, size budget and self-containment."""

import gzip
import json
from hashlib import sha256
from pathlib import Path

import pytest

import kvd

PAGE = Path(kvd.__file__).parent / "features" / "ui" / "page"
VENDOR = PAGE / "vendor"
FILES = {
    name: source
    for library in json.loads((VENDOR / "versions.json").read_text())
    for name, source in library["files"].items()
}
COMPRESSED_MAX = 160 << 10


@pytest.mark.parametrize("name", FILES)
def test_vendored_file_matches_its_published_checksum(name):
    body = (VENDOR / name).read_text()
    if "replaced" in FILES[name]:
        published, ours = FILES[name]["replaced"]
        assert body.count(ours) == 1
        body = body.replace(ours, published)
    assert sha256(body.encode()).hexdigest() == FILES[name]["sha256"]


def test_vendor_directory_has_only_the_listed_files():
    assert {path.name for path in VENDOR.iterdir()} == {"versions.json", *FILES}


def test_web_ui_files_fit_the_compressed_size_budget():
    served = [
        path
        for path in PAGE.rglob("*")
        if path.suffix in {".html", ".js", ".css", ".svg"}
    ]
    assert (
        sum(len(gzip.compress(path.read_bytes())) for path in served) < COMPRESSED_MAX
    )


def test_web_ui_files_reference_no_external_hosts():
    own = [path for path in PAGE.rglob("*.*") if VENDOR not in path.parents]
    addresses = ("http://", "https://", "//cdn")
    for path in own:
        text = path.read_text().replace("http://www.w3.org/2000/svg", "")
        assert not any(address in text for address in addresses), path
