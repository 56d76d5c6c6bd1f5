#!/bin/bash
# Installs the Python that kvd needs from conda-forge, on a machine that has only an older one.
#
#     tools/get_python.sh DIRECTORY
#
# Debian packages no conda client, so this uses py-rattler, the conda project's library, in a
# temporary environment. For the trimmed interpreter of kvd's packages, see install_python.sh.
set -euo pipefail
if [ $# != 1 ]; then
	echo "usage: $0 DIRECTORY" >&2
	exit 2
fi
directory=$(realpath -m -- "$1")
version=$(cat "$(dirname "$0")/../.python-version")
# The installer would remove the packages of another conda environment.
if [ -e "$directory" ] && [ -n "$(ls -A "$directory")" ]; then
	echo "$directory is not empty; remove it, or choose another directory" >&2
	exit 1
fi
if ! python3 -c "import ensurepip" 2> /dev/null; then
	echo "this needs python3 with the venv module (on Debian: apt-get install python3-venv)" >&2
	exit 1
fi

umask 022 # The user that runs kvd must be able to read the files.
mkdir -p "$directory"
temporary=$(mktemp -d)
trap 'rm -rf "$temporary"' EXIT
python3 -m venv "$temporary/venv"
"$temporary/venv/bin/pip" install --quiet --no-cache-dir --only-binary :all: py-rattler==0.30.2
XDG_CACHE_HOME=$temporary/cache "$temporary/venv/bin/python" - "$version" "$directory" << 'END'
import asyncio
import sys

from rattler import VirtualPackage, install, solve


async def main(version, directory):
    records = await solve(
        ["conda-forge"], [f"python {version}.*"], virtual_packages=VirtualPackage.detect()
    )
    await install(records, directory, show_progress=False)


asyncio.run(main(*sys.argv[1:]))
END
# Other users cannot write bytecode here, and would compile the library at every start.
"$directory/bin/python$version" -m compileall -q -j 0 -x '/(test|idlelib)/' \
	"$directory/lib/python$version"
echo "installed $("$directory/bin/python$version" --version) in $directory"
