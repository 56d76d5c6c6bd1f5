#!/usr/bin/env bash
# Checks for the external programs that the tests need. As root on Debian, it installs
# missing ones. Elsewhere it lists them, and their tests are skipped. With CI=true, a
# missing program is an error.
set -euo pipefail

declare -A package=(
    [etcd]=etcd-server [etcdctl]=etcd-client [curl]=curl [wrk]=wrk [ip]=iproute2
    [zsh]=zsh [fish]=fish [promtool]=prometheus [systemd-analyze]=systemd
    [gcc]=gcc [nghttp]=nghttp2-client
    [h2load]=nghttp2-client [chromium]=chromium [haproxy]=haproxy [nginx]=nginx
    [strace]=strace [firefox-esr]=firefox-esr
)
declare -A used_by=(
    [etcd]="conformance tests and bench" [etcdctl]="client tests"
    [curl]="README tests" [wrk]="bench" [ip]="network namespace tests"
    [zsh]="tests of its completion" [fish]="tests of its completion"
    [promtool]="tests of the alerts" [systemd-analyze]="tests of the units"
    [gcc]="tests of native code"
    [nghttp]="HTTP/2 tests" [h2load]="HTTP/2 tests and bench"
    [strace]="tests of slow disks" [chromium]="tests of the web page"
    [haproxy]="tests behind proxies" [nginx]="tests behind proxies"
    [firefox-esr]="tests of the web page"
)

# Tests compare kvd with etcd 3.4. Debian 13 has a later version, whose responses
# differ.
other_version() {
    local said
    case $1 in
        etcd) said=$(etcd --version) ;;
        etcdctl) said=$(ETCDCTL_API=3 etcdctl version) ;;
        *) return 1 ;;
    esac
    said=${said%%$'\n'*}
    version=${said##* }
    [[ $version != 3.4.* ]]
}

missing() {
    local tool
    for tool in "${!package[@]}"; do
        command -v "$tool" > /dev/null || echo "$tool"
    done
}

tools=$(missing)
if [ -n "$tools" ] && [ "$(id -u)" = 0 ] && command -v apt-get > /dev/null; then
    packages=$(for tool in $tools; do echo "${package[$tool]}"; done)
    echo "installing" $packages "..."
    # Debian starts servers on installation, but etcd must not take port 2379.
    guard=
    if [ ! -e /usr/sbin/policy-rc.d ]; then
        guard=/usr/sbin/policy-rc.d
        printf '#!/bin/sh\nexit 101\n' > "$guard"
        chmod 755 "$guard"
        trap 'rm -f "$guard"' EXIT
    fi
    log=$(mktemp)
    export DEBIAN_FRONTEND=noninteractive
    install() {
        apt-get -qq -o Dpkg::Use-Pty=0 -o Acquire::Retries=3 \
            -o DPkg::Lock::Timeout=120 install --no-install-recommends -y \
            $packages < /dev/null >> "$log" 2>&1
    }
    install || {
        apt-get -qq -o Acquire::Retries=3 -o DPkg::Lock::Timeout=120 update \
            < /dev/null >> "$log" 2>&1 && install
    } || tail -n 5 "$log" >&2
    rm -f "$log"
fi

# kvctl move is also tested with etcd 3.5 from Debian 13, whose binaries run on Debian
# 12. apt verifies and downloads them using separate package lists, without installing.
newer=build/etcd-3.5
download_newer() (
    server=$(apt-get indextargets --no-release-info --format '$(REPO_URI) $(RELEASE)' |
        sed -nE 's,^(.*debian.*) (bookworm|trixie|stable|oldstable)$,\1,p' | sed -n 1p)
    # Ubuntu has no Debian mirror among its sources.
    server=${server:-http://deb.debian.org/debian}
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    mkdir -p build "$work/lists/partial"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $server trixie main" \
        > "$work/sources.list"
    apt=(apt-get -qq -o Acquire::Retries=3 -o Acquire::Languages=none -o APT::Sandbox::User="$(id -un)"
        -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts=-
        -o Dir::State::Lists="$work/lists" -o Dir::Cache="$work")
    "${apt[@]}" update &&
        (cd "$work" && "${apt[@]}" download etcd-server/trixie etcd-client/trixie) &&
        for each in "$work"/*.deb; do dpkg-deb -x "$each" "$work/files"; done &&
        rm -rf "$newer" && mv "$work/files/usr/bin" "$newer"
)
has_newer() { "$newer/etcd" --version > /dev/null 2>&1 && [ -x "$newer/etcdctl" ]; }
if ! has_newer && command -v apt-get > /dev/null; then
    echo "downloading etcd 3.5 to $newer ..."
    download_newer < /dev/null 2>&1 | tail -n 5 >&2 || true
fi

skipped=false

# Debian's Node.js is too old, so it is not installed here.
node_version=$(cat .node-version)
has_node() { [ "$(node -p 'parseInt(process.versions.node)' 2> /dev/null || echo 0)" -ge "$node_version" ]; }

# Usage: from_npm PROGRAM PACKAGE VERSION USE. Installs the program in build/PROGRAM.
has_version() { [[ $("build/$1/node_modules/.bin/$1" --version 2> /dev/null) == *" $2" ]]; }
from_npm() {
    local program=$1 npm_package=$2 pinned=$3 use=$4
    if ! has_version "$program" "$pinned" && has_node; then
        echo "downloading $program $pinned to build/$program ..."
        mkdir -p "build/$program"
        npm install --prefix "build/$program" --ignore-scripts --no-audit --no-fund \
            --loglevel=error "$npm_package@$pinned" < /dev/null 2>&1 | tail -n 5 >&2 || true
    fi
    if ! has_version "$program" "$pinned"; then
        echo "$program $pinned is missing in build/$program (it needs Node.js $node_version and npm): $use is skipped"
        skipped=true
    fi
}
# VS Code checks programs with pyright, which its makers publish only on npm.
from_npm pyright pyright 1.1.414 "its check of the manual"
from_npm biome @biomejs/biome 2.6.13 "its check of the web UI"

if ! has_newer; then
    echo "etcd 3.5 is missing in $newer (Debian 13: etcd-server, etcd-client): its moves are skipped"
    skipped=true
fi
for tool in "${!package[@]}"; do
    if ! command -v "$tool" > /dev/null; then
        why="is missing (Debian: ${package[$tool]})"
    elif other_version "$tool"; then
        why="is version $version, not 3.4"
    else
        continue
    fi
    echo "$tool $why: ${used_by[$tool]} are skipped"
    skipped=true
done
if $skipped && [ "${CI:-}" = true ]; then
    echo "CI=true: nothing may be skipped" >&2
    exit 1
fi
