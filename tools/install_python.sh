#!/bin/bash
# Installs the Python of .python-version from conda-forge, because Debian's is too old.
#
#     tools/install_python.sh ROOT PREFIX
#
# The files go to ROOT/PREFIX, and work in PREFIX once ROOT is the root directory. The
# interpreter trusts Debian's CA certificates, like Debian's own.
set -euo pipefail
if ! command -v micromamba > /dev/null; then
	echo "install micromamba, which downloads Python from conda-forge" >&2
	exit 1
fi
directory=$1$2
cache=$(mktemp -d)
trap 'rm -rf "$cache"' EXIT
export MAMBA_ROOT_PREFIX=$cache CONDA_PKGS_DIRS=$cache/packages
# HOME keeps the directory out of the user's list of environments.
HOME=$cache micromamba create --quiet --yes --no-pyc --always-copy \
	--prefix "$directory" --relocate-prefix "$2" --override-channels --channel conda-forge \
	"python=$(cat "$(dirname "$0")/../.python-version")"

# Debian provides the CA certificates and libgcc, and kvd does not need the others.
HOME=$cache micromamba remove --quiet --yes --force --prefix "$directory" \
	_openmp_mutex ca-certificates "$(cd "$directory/conda-meta" && echo ld_impl_* | cut -d- -f1,2)" \
	libgcc libgomp tk tzdata
ln -s /etc/ssl/certs/ca-certificates.crt "$directory/ssl/cert.pem"
rm -rf "$directory/ssl/certs"
ln -s /etc/ssl/certs "$directory/ssl/certs"

# conda installs no licenses, so take them from its cache.
for record in "$directory"/conda-meta/*.json; do
	package=$(basename "$record" .json)
	mkdir -p "$directory/licenses/$package"
	find "$CONDA_PKGS_DIRS" -type f -path "*/$package/info/licenses/*" \
		-exec cp -t "$directory/licenses/$package" {} +
done
rm -r "$directory/conda-meta"
