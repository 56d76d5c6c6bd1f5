"""Which checks ``make release-checks`` runs, and when it succeeds."""

import ast
import shutil
import subprocess
from functools import cache
from pathlib import Path

import pytest

from tests.support.pages import ROOT
from tools import release_checks
from tools.release_checks import CHECKS, KUBERNETES, PACKAGES, RESULTS, Check

MAKEFILE = """
tools native-loads:
\t@true
server manual install:
\t@echo $@$(MINUTES) >> runs; echo 'the reason'; test ! -e broken-$@
\t@test ! -e edit-$@ || echo edited >> docs/page.txt
build:
\t@echo $@ >> runs; mkdir -p dist/1.0; echo $$$$ > dist/1.0/package
\t@cd dist/1.0; sha256sum package > SHA256SUMS
"""
EXAMPLE_CHECKS = (
    Check("server MINUTES=60", ("*", "!docs/*"), "MINUTES=1"),
    Check("manual", ("docs/*",)),
    Check("build", ("*",), resources=(PACKAGES,)),
    Check("install", ("*",), resources=(PACKAGES,)),
)
ALL = {"server1", "manual", "build", "install"}


def git(*arguments):
    author = ["-c", "user.name=Anna", "-c", "user.email=anna@example.com"]
    subprocess.run(["git", *author, *arguments], check=True, capture_output=True)


def commit(path, text):
    Path(path).parent.mkdir(exist_ok=True)
    Path(path).write_text(text)
    git("add", "--all")
    git("commit", "--no-gpg-sign", "--message=change")


@pytest.fixture
def run(tmp_path, monkeypatch, runs_checks):
    """Return the exit status and the targets that have run, in a new repository."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("MAKEFLAGS", raising=False)
    monkeypatch.delenv("MINUTES", raising=False)
    git("init")
    Path(".gitignore").write_text("/build\n/dist\n/runs\n/broken-*\n/edit-*\n")
    Path("setup.py").write_text("print('1.0')")
    commit("Makefile", f".PHONY: build{MAKEFILE}")

    def run(*arguments):
        Path("runs").write_text("")
        status = release_checks.main(arguments, EXAMPLE_CHECKS)
        return status, set(Path("runs").read_text().split())

    return run


@pytest.mark.slow
def test_resumed_run_repeats_only_the_check_that_failed(run, capsys):
    Path("broken-manual").touch()
    assert run() == (1, ALL)
    assert "the reason" in capsys.readouterr().out
    Path("broken-manual").unlink()
    assert run() == (0, {"manual"})


@pytest.mark.slow
def test_resumed_run_repeats_each_check_that_a_later_commit_can_affect(run):
    run()
    commit("docs/page.txt", "new")
    assert run() == (0, {"manual", "build", "install"})
    commit("kvd/module.py", "new")
    assert run() == (0, {"server1", "build", "install"})


@pytest.mark.slow
def test_new_checkout_finds_the_results_but_rebuilds_the_packages(run, monkeypatch):
    run()
    git("add", RESULTS)
    git("commit", "--no-gpg-sign", "--message=results")
    assert run() == (0, set())
    git("clone", ".", "build/clone")
    monkeypatch.chdir("build/clone")
    assert run() == (0, {"build", "install"})


@pytest.mark.slow
def test_packages_are_installed_again_whenever_they_have_changed(run):
    run()
    assert run("--again=build") == (0, {"build", "install"})
    Path("dist/1.0/package").write_text("replaced")
    assert run() == (0, {"build", "install"})
    shutil.rmtree("dist")
    assert run("--only=install") == (1, {"install"})


@pytest.mark.slow
def test_repeated_check_that_fails_loses_its_earlier_pass(run):
    run()
    Path("broken-server").touch()
    assert run("--again=server") == (1, {"server1"})
    assert run() == (1, {"server1"})


@pytest.mark.slow
@pytest.mark.parametrize("editor", ["manual", "install"])
def test_check_does_not_count_if_its_inputs_change_during_the_run(run, editor):
    commit("docs/page.txt", "text")
    Path(f"edit-{editor}").touch()
    assert run("--jobs=1") == (1, ALL)
    Path(f"edit-{editor}").unlink()
    git("checkout", "docs")
    status, repeated = run()
    assert (status, editor in repeated, "server1" in repeated) == (0, True, False)


def test_partial_run_fails_while_other_checks_have_not_passed(run, capsys):
    assert run("--only=manual") == (1, {"manual"})
    assert capsys.readouterr().out.count("has not passed") == 3


@pytest.mark.slow
def test_full_run_counts_for_a_shortened_one_but_not_the_reverse(run):
    run()
    assert run("--full") == (0, {"server60"})
    assert run() == (0, set())


def test_uncommitted_change_is_rejected(run):
    Path("setup.py").write_text("print('1.1')")
    with pytest.raises(SystemExit, match=r"commit these first: setup\.py$"):
        run()


def test_unknown_check_is_rejected_with_the_known_ones(run):
    with pytest.raises(SystemExit, match="named sever; choose from server manual"):
        run("--again=sever")


def test_checks_forbid_skips_and_ignore_variables_that_would_narrow_them():
    environment = {"MAKEFLAGS": " -- CI=false", "CI": "false", "PYTHON": "python3.13"}
    environment |= {"ONLY": "delays", "MINUTES": "5", "VERSIONS": "other.txt"}
    environment |= {"TEST_INTEGRATION_SUBJECT": "etcd", "GNUMAKEFLAGS": "SEEDS=1"}
    release_checks.prepare_environment(environment)
    assert environment == {"CI": "true", "KVD_OPTIMIZE": "2", "PYTHON": "python3.13"}


@cache
def imported_files(path):
    """Return the files in ``tests``, ``bench`` and ``tools`` that a file imports."""
    modules = set()
    for node in ast.walk(ast.parse((ROOT / path).read_text())):
        if isinstance(node, ast.Import):
            modules.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            modules.add(node.module)
            modules.update(f"{node.module}.{alias.name}" for alias in node.names)
    files = (f"{module.replace('.', '/')}.py" for module in filter(None, modules))
    return {it for it in files if not it.startswith("kvd") and (ROOT / it).exists()}


@pytest.mark.slow
@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.target)
def test_inputs_include_the_tests_of_a_check_and_all_that_they_import(check):
    """A check with a missing input would count as passed after a change to it."""
    if check.inputs == KUBERNETES:
        for pattern in KUBERNETES:
            assert pattern.startswith("!") or any(ROOT.glob(pattern)), pattern
        return
    if "BUILD=native" not in check.command:
        return  # It builds or installs kvd itself.
    command = ["make", "--dry-run", *check.command.split()]
    plan = subprocess.check_output(command, cwd=ROOT, text=True).split()
    pending = []
    for word in plan:
        if word.startswith("tests/") and word != "tests/tools.sh":
            files = (
                [ROOT / word] if word.endswith(".py") else (ROOT / word).rglob("*.py")
            )
            pending += [str(file.relative_to(ROOT)) for file in files]
        elif word in {"bench", "tests.simulator", "tests.fuzzer"}:
            pending.append(f"{word.replace('.', '/')}/__main__.py")
    assert pending
    needed = set()
    while pending:
        needed.add(path := pending.pop())
        pending += imported_files(path) - needed
    assert sorted(path for path in needed if not check.reads(path)) == []


def repeated_after(*paths):
    return {check.target for check in CHECKS if any(map(check.reads, paths))}


def test_fix_repeats_nine_checks_and_those_that_are_about_its_package():
    always = {"upgrade", "delays", "not-delayed", "seeds", "memory-limit", "release"}
    always |= {"installation", "packages-debian12", "test-all"}
    rest = ("tests/unit/cli/kvctl/test_tree.py", "docs/reference/kvctl.rst", "NEWS.rst")
    assert repeated_after("kvd/cli/kvctl/tree.py", *rest) == always
    assert repeated_after("kvd/features/backup/archive/stores.py") == {*always, "s3"}


def test_new_version_repeats_every_check_but_those_of_kubernetes():
    others = {check.target for check in CHECKS} - repeated_after("kvd/__init__.py")
    assert others == {"kubernetes", "helm-values"}


@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.target)
def test_subject_of_a_check_exists(check):
    for pattern in check.inputs:
        assert not pattern.startswith("kvd/") or any(ROOT.glob(pattern)), pattern


def test_published_results_do_not_repeat_the_checks_that_run_benchmarks():
    repeated = repeated_after("bench/published/v3.json", "bench/baseline.json")
    assert repeated.isdisjoint({"soak", "stable-leader", "recovery"})
    assert {"soak", "stable-leader"} <= repeated_after("bench/v3_loads.py")
