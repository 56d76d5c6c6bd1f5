"""Tests for the contents of kvd's wheel and source distribution."""

import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from email import message_from_bytes
from pathlib import Path

import pytest
import yaml

import kvd
from kvd.base.process.logs import version_string
from tests.support.distributions import built, copy_project, run_command
from tests.support.pythons import PYTHON_VERSION
from tools.environment import OLDEST

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    """A copy of the project whose build directory contains a stale, deleted module."""
    source = copy_project(tmp_path_factory.mktemp("project"))
    built = source / "build" / "lib" / "kvd"
    built.mkdir(parents=True)
    (built / "deleted.py").write_text("")
    return source


@pytest.fixture(scope="module")
def wheel(source, tmp_path_factory):
    return built("wheel", source, tmp_path_factory.mktemp("wheel"))


def names_in(wheel):
    names = zipfile.ZipFile(wheel).namelist()
    return {name for name in names if ".dist-info/" not in name}


@pytest.mark.slow
def test_wheel_built_from_sdist_has_the_same_files(source, wheel, tmp_path):
    archive = built("sdist", source, tmp_path / "sdist")
    run_command("tar", "-xzf", str(archive), cwd=tmp_path)
    (unpacked,) = tmp_path.glob("txkvd-*")
    made = built("wheel", unpacked, tmp_path / "wheel")
    assert names_in(made) == names_in(wheel)


@pytest.mark.slow
def test_wheel_has_every_file_of_the_web_ui(wheel):
    page = "kvd/features/ui/page/"
    files = [path for path in (ROOT / page).rglob("*") if path.is_file()]
    shipped = {name for name in names_in(wheel) if name.startswith(page)}
    assert shipped == {str(path.relative_to(ROOT)) for path in files}


@pytest.mark.slow
def test_wheel_is_named_txkvd_with_the_current_version(wheel):
    assert wheel.name == f"txkvd-{kvd.__version__}-py3-none-any.whl"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "kind", "message"),
    [("1", "editable", "run make compiled"), ("yes", "wheel", "must be 0 or 1")],
)
def test_build_that_was_asked_to_compile_and_would_not_fails(
    source, tmp_path, monkeypatch, value, kind, message
):
    monkeypatch.setenv("KVD_COMPILE", value)
    with pytest.raises(AssertionError, match=message):
        built(kind, source, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pins", "message"),
    [
        ("mypy==1.13.0", "only with mypy 1.13.0, .* install -c constraints.txt mypy"),
        ('mypy==1.13.0 ; python_version == "3.11"', "only with mypy 1.13.0, but"),
        ("mypy-zope==1.0.17", "needs a constraints.txt that pins mypy"),
    ],
)
def test_native_build_rejects_an_untested_compiler(
    tmp_path, monkeypatch, pins, message
):
    source = copy_project(tmp_path / "source")
    (source / "constraints.txt").write_text(pins)
    monkeypatch.setenv("KVD_COMPILE", "1")
    with pytest.raises(AssertionError, match=message):
        built("wheel", source, tmp_path / "wheel")


@pytest.mark.parametrize("workflow", ["long", "release", "test"])
def test_workflow_installs_the_python_of_the_version_file(workflow):
    text = (ROOT / ".github" / "workflows" / f"{workflow}.yml").read_text()
    jobs = yaml.safe_load(text)["jobs"].values()
    for job in jobs:
        (options,) = [
            step["with"] for step in job["steps"] if "/setup-" in step.get("uses", "")
        ]
        if "create-args" in options:  # micromamba cannot read the file.
            assert f"python={PYTHON_VERSION}" in options["create-args"].split()
        else:
            assert options == {"python-version-file": ".python-version"}


def test_requirement_and_guides_name_the_python_of_the_version_file():
    project = (ROOT / "pyproject.toml").read_text()
    assert re.findall(r"Python :: (3\.\d+)", project) == [PYTHON_VERSION]
    assert ".".join(map(str, OLDEST)) == PYTHON_VERSION
    assert f"FROM python:{PYTHON_VERSION}-" in (ROOT / "deploy/Dockerfile").read_text()
    assert f'requires-python = ">={PYTHON_VERSION}"' in project
    for page in ("README.rst", "docs/operations/installation.rst"):
        assert f"Python {PYTHON_VERSION}" in (ROOT / page).read_text()


def test_version_is_a_calendar_version():
    """A leading zero would be dropped from the wheel's name, and rejected by Helm."""
    assert re.fullmatch(r"[2-9]\d\.([1-9]|1[0-2])\.(0|[1-9]\d*)", kvd.__version__)


def git(clone, *arguments):
    author = ("-c", "user.name=a", "-c", "user.email=a@b.example")
    command = ["git", "-C", clone, *author, *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


@pytest.fixture
def clone(source, tmp_path):
    """A Git checkout of the project, without tags or news fragments."""
    clone = tmp_path / "clone"
    shutil.copytree(source, clone)
    (clone / "newsfragments").mkdir()
    (clone / "newsfragments" / ".gitignore").touch()
    git(clone, "init", "-q")
    git(clone, "commit", "-q", "--allow-empty", "-m", "first")
    return clone


@pytest.mark.slow
def test_release_has_a_plain_version_in_a_clone_without_tags(clone, tmp_path):
    wheel = built("wheel", clone, tmp_path / "wheel")
    assert wheel.name == f"txkvd-{kvd.__version__}-py3-none-any.whl"


@pytest.mark.slow
def test_version_includes_the_commit_between_releases(clone, tmp_path, monkeypatch):
    """This applies to both the running version and a wheel, whatever the tags are."""
    (clone / "newsfragments" / "1.bugfix.rst").touch()
    git(clone, "tag", kvd.__version__)
    commit = git(clone, "rev-parse", "HEAD")
    monkeypatch.setattr(kvd, "__file__", str(clone / "kvd" / "__init__.py"))
    version_string.cache_clear()
    try:
        assert version_string() == f"{kvd.__version__}+g{commit[:8]}"
    finally:
        version_string.cache_clear()

    archive = zipfile.ZipFile(built("wheel", clone, tmp_path / "wheel"))

    (module,) = [name for name in archive.namelist() if name == "kvd/__init__.py"]
    version = re.search(r'__version__ = "(.*)"', archive.read(module).decode())[1]
    assert re.fullmatch(rf"{kvd.__version__}\+\d{{12}}\.g{commit[:7]}\w*", version)
    assert Path(archive.filename).name.startswith(f"txkvd-{version}-")


@pytest.mark.slow
def test_release_source_archive_has_the_metadata_of_the_commit(clone, tmp_path):
    git(clone, "add", ".")
    git(clone, "commit", "-q", "-m", "second")
    (clone / "README.rst").write_text("an uncommitted change")
    script = str(ROOT / "tools/source_archive.sh")
    run_command("bash", script, sys.executable, str(tmp_path), cwd=clone)
    name = f"txkvd-{kvd.__version__}"
    with tarfile.open(tmp_path / f"{name}.tar.gz") as archive:
        metadata = message_from_bytes(archive.extractfile(f"{name}/PKG-INFO").read())
        licenses = {f"{name}/{path}" for path in metadata.get_all("License-File")}
        assert licenses <= set(archive.getnames())
    assert (metadata["Name"], metadata["Version"]) == ("txkvd", kvd.__version__)
    assert metadata.get_payload(decode=True) == (ROOT / "README.rst").read_bytes()


@pytest.mark.slow
def test_wheel_declares_the_licenses_of_vendored_code(wheel):
    with zipfile.ZipFile(wheel) as archive:
        text = archive.read(f"txkvd-{kvd.__version__}.dist-info/METADATA")
    metadata = message_from_bytes(text)
    vendored = {name for name in names_in(wheel) if "LICENSE" in name}
    assert set(metadata.get_all("License-File")) == {"LICENSE", *vendored}
    assert metadata["License-Expression"] == "MIT AND Apache-2.0"


@pytest.mark.slow
def test_wheel_contains_every_module_and_the_twistd_plugin(wheel):
    names = set(zipfile.ZipFile(wheel).namelist())
    ours = {
        path.relative_to(ROOT).as_posix()
        for path in (ROOT / "kvd").rglob("*")
        if path.is_file() and "__pycache__" not in path.parts
    }
    assert ours == {name for name in names if name.startswith("kvd/")}
    assert "kvd/py.typed" in names
    assert "twisted/plugins/kvd_plugin.py" in names


@pytest.mark.slow
def test_wheel_does_not_shadow_the_twisted_package(wheel):
    """Shipping ``twisted/__init__.py`` would hide Twisted itself."""
    names = zipfile.ZipFile(wheel).namelist()
    assert [name for name in names if name.startswith("twisted/")] == [
        "twisted/plugins/kvd_plugin.py"
    ]
    assert not any(name.startswith(("tests/", "bench/")) for name in names)


@pytest.mark.slow
def test_kvd_and_kvctl_are_entry_points(wheel):
    archive = zipfile.ZipFile(wheel)
    (name,) = [item for item in archive.namelist() if item.endswith("entry_points.txt")]
    names = archive.read(name).decode()
    assert "kvd = kvd.cli.command:main" in names
    assert "kvctl = kvd.cli.kvctl.__main__:main" in names


@pytest.mark.slow
def test_twistd_plugin_is_found_in_an_unpacked_wheel(wheel, tmp_path):
    """The wheel is unpacked separately from Twisted's own plugin directory."""
    zipfile.ZipFile(wheel).extractall(tmp_path)
    program = (
        "import sys; sys.path.insert(0, sys.argv.pop(1))\n"
        "from twisted.application.service import IServiceMaker\n"
        "from twisted.plugin import getPlugins\n"
        "import kvd\n"
        "print(kvd.__file__)\n"
        "print([p.tapname for p in getPlugins(IServiceMaker)].count('kvd') > 0)\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, str(tmp_path)],
        capture_output=True,
        text=True,
        check=True,
        cwd=tmp_path,
    )
    assert done.stdout.splitlines() == [str(tmp_path / "kvd" / "__init__.py"), "True"]


@pytest.mark.slow
def test_reading_the_metadata_deletes_no_build_output(source):
    output = source / "build" / "lib.other"
    output.mkdir()
    run_command(sys.executable, "setup.py", "--version", cwd=source)
    assert output.exists()
