#!/bin/bash
# Builds DIRECTORY/txkvd-VERSION.tar.gz, a reproducible source distribution with every
# file of the latest commit. PYTHON needs setuptools.
#
#     tools/source_archive.sh PYTHON DIRECTORY
set -euo pipefail
python=$(realpath --no-symlinks "$(command -v "$1")") directory=$2
version=$("$python" setup.py --version)
name=txkvd-$version
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

git archive --prefix="$name/" HEAD | tar -x -C "$work"
# The source archive has no Git metadata, so write the version into it.
sed -i "s/^__version__ = .*/__version__ = \"$version\"/" "$work/$name/kvd/__init__.py"
# A package index rejects a source archive without PKG-INFO.
(cd "$work/$name" && "$python" setup.py -q egg_info --egg-base "$work")
cp "$work/txkvd.egg-info/PKG-INFO" "$work/$name/"
tar -c -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mode=go-w,a+rX \
	--mtime="@$(git log -1 --format=%ct)" "$name" | gzip -9n > "$directory/$name.tar.gz"
