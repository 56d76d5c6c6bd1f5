#!/bin/bash
# Builds deploy/Dockerfile and a pause image into build/kubernetes, without a registry.
# The bases stand in for those of Docker Hub. They and all unchanged layers are reused.
# IMAGE_NATIVE=yes compiles kvd.
set -euo pipefail

for program in buildah mmdebstrap; do
    command -v $program > /dev/null ||
        { echo "install $program (see docs/design/test-suites.rst)" >&2; exit 1; }
done
# Keep buildah's mounts away from the host.
[ "${1:-}" = inside ] || exec unshare --mount bash "$0" inside

out=$PWD/build/kubernetes
base=docker.io/library/debian:trixie-slim
python_base=docker.io/library/python:$(cat .python-version)-slim-trixie
mkdir -p "$out"
buildah() { command buildah --root "$out/storage" --runroot "$out/run" "$@"; }
save() { buildah push -q --disable-compression "$1" "oci-archive:$out/$1.tar:localhost/$1:test"; }

if [ ! -e "$out/pause.tar" ]; then
    echo "building the Debian base image ..."
    mmdebstrap --quiet --variant=minbase --include=ca-certificates trixie "$out/base.tar"
    container=$(buildah from scratch)
    buildah add -q "$container" "$out/base.tar" /
    buildah config --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$container"
    buildah commit -q "$container" $base > /dev/null
    buildah config --entrypoint '["sleep", "infinity"]' "$container"
    buildah commit -q --rm "$container" pause > /dev/null
    rm "$out/base.tar"
    save pause
fi

if ! buildah inspect --type image "$python_base" > /dev/null 2>&1; then
    echo "building the Python base image ..."
    rm -rf "$out/python"
    bash tools/install_python.sh "$out/python" /usr/local
    container=$(buildah from --pull-never $base)
    buildah add -q "$container" "$out/python" /
    buildah commit -q --rm "$container" "$python_base" > /dev/null
    rm -r "$out/python"
fi

# pip uses the same index and CA certificates as on the host.
cat > "$out/pip.conf" <<END
[global]
cert = /run/ca.crt
${PIP_INDEX_URL:+index-url = $PIP_INDEX_URL}
END
build() {
    echo "building the image $1; see $out/build.log"
    buildah build --layers --pull-never --isolation chroot --format docker \
        --volume "${PIP_CERT:-/etc/ssl/certs/ca-certificates.crt}:/run/ca.crt:ro" \
        --volume "$out/pip.conf:/etc/pip.conf:ro" --build-arg "NATIVE=${IMAGE_NATIVE:-no}" \
        --tag "$1" --file "$2/deploy/Dockerfile" "$2" > "$out/build.log" 2>&1
    save "$1"
}
# The upgrade test starts from the images and the charts of earlier releases.
build_release() {
    [ ! -e "$out/kvd-$1.tar" ] || return 0
    git archive --prefix="$1/" "$2" | tar -x -C "$out"
    IMAGE_NATIVE=no build "kvd-$1" "$out/$1"
}
mapfile -t releases < <(sed -n '/^27\.2\.5 /,$p' tests/support/releases.txt)
if [ "${UPGRADE_FROM:-}" = previous ]; then
    # Another test needs an image that the chart must reject: the last one below the
    # current feature level.
    level=$(sed -n 's/^NEWEST: Final = //p' kvd/store/membership/feature_level.py)
    lower=$(printf '%s\n' "${releases[@]}" | awk -v level="$level" '$3 < level' | tail -n 1)
    releases=("$lower" "${releases[-1]}")
fi
for release in "${releases[@]}"; do
    read -r version commit _ <<< "$release"
    build_release "$version" "$commit"
done
build kvd .
