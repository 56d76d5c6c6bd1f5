#!/bin/bash
# Builds dist/kvd_VERSION_ARCHITECTURE.deb from a wheel, for the running Debian release
# and later ones.
#
#     tools/debian.sh PYTHON WHEEL
#
# The package bundles an interpreter and the dependency versions of PYTHON's environment
# in /opt/kvd, so that a downgrade restores exactly what ran before.
set -euo pipefail
python=$1 wheel=$2
root=$PWD/build/debian
opt=$root/opt/kvd
rm -rf "$root"
mkdir -p "$root"/{DEBIAN,etc/{kvd,logrotate.d},usr/bin,usr/lib/systemd/system,usr/share/{kvd,doc/kvd,man/man8,bash-completion/completions}}

bash tools/install_python.sh "$root" /opt/kvd/python
interpreter=python$(cat .python-version)
# Leave out other programs, and what only a build needs.
find "$opt/python/bin" ! -type d ! -name "$interpreter" -delete
rm -r "$opt"/python/{include,share,lib/{*.a,libsqlite*,cmake,terminfo,pkgconfig,"$interpreter"/{ensurepip,site-packages}}}
export PYTHONDONTWRITEBYTECODE=1
"$opt/python/bin/$interpreter" -m venv --without-pip --without-scm-ignore-files "$opt"
ln -sf "../python/bin/$interpreter" "$opt/bin/$interpreter"
"$python" -m pip freeze --exclude txkvd > "$root/pins"
"$python" -m pip --python "$opt/bin/python" install -qq --no-compile -c "$root/pins" "${wheel}[s3]"
"$opt/bin/python" -c "import twisted.plugin as p, twisted.plugins; p.getCache(twisted.plugins)"
rm "$root/pins" "$opt"/bin/[Aa]ctivate*
# -f also replaces bytecode that is checked by its source's time, which dpkg-deb changes.
"$opt/bin/python" -m compileall -q -f --invalidation-mode unchecked-hash -s "$root" "$opt"/{,python/}lib

declare -A about=(
	[kvd]="distributed, etcd-compatible key-value store"
	[kvctl]="command-line client for kvd and etcd clusters"
)
for program in "${!about[@]}"; do
	ln -s "/opt/kvd/bin/$program" "$root/usr/bin/"
	help=--help
	if [ "$program" = kvd ]; then help=--help-all; fi
	{
		echo ".TH $program 8"
		echo ".SH NAME"
		echo "$program \\- ${about[$program]}; docs: /usr/share/doc/kvd"
		echo ".SH OPTIONS"
		echo ".nf"
		"$opt/bin/python" "$opt/bin/$program" "$help" | sed 's/\\/\\\\/g; s/^[.'\'']/\\\&&/; s/-/\\-/g'
	} | gzip -9n > "$root/usr/share/man/man8/$program.8.gz"
done
"$opt/bin/python" "$opt/bin/kvctl" completion bash > "$root/usr/share/bash-completion/completions/kvctl"
# After this, the programs run only in /opt/kvd.
grep -rlI "$root" "$opt" | xargs sed -i "s|$root||g"
cp deploy/kvd.service deploy/kvd-backup.{service,timer} "$root/usr/lib/systemd/system/"
cp -r LICENSE README.rst NEWS.rst SECURITY.rst docs conf "$root/usr/share/doc/kvd/"
cat deploy/debian/copyright LICENSE > "$root/usr/share/doc/kvd/copyright"
cp --parents deploy/{alerts.yml,dashboard.json} "$root/usr/share/doc/kvd/"
rm -rf "$root/usr/share/doc/kvd/docs/_build"
# postinst copies this file to /etc/kvd. As a conffile, any change to it would make dpkg
# offer to replace the operator's version, and wait for a response while the member is down.
cp deploy/debian/kvd.yml "$root/usr/share/kvd/"
cp deploy/debian/logrotate "$root/etc/logrotate.d/kvd"
cp deploy/debian/{postinst,prerm,postrm} "$root/DEBIAN/"
echo /etc/logrotate.d/kvd > "$root/DEBIAN/conffiles"

version=$(basename "$wheel" | cut -d- -f2)
architecture=$(dpkg --print-architecture)
maintainer="the authors of kvd <kvd@localhost>"
gzip -9n > "$root/usr/share/doc/kvd/changelog.gz" << END
kvd ($version) unstable; urgency=medium

  * The release notes are in /usr/share/doc/kvd/NEWS.rst.

 -- $maintainer  $(date --utc --rfc-email --date="@${SOURCE_DATE_EPOCH:-$EPOCHSECONDS}")
END
# The compiler and pip both choose native code for this machine's glibc.
glibc=$(getconf GNU_LIBC_VERSION | cut -d' ' -f2)
cat > "$root/DEBIAN/control" << END
Package: kvd
Version: $version
Architecture: $architecture
Maintainer: $maintainer
Depends: ca-certificates, libc6 (>= $glibc), libgcc-s1, libstdc++6, passwd
Installed-Size: $(find "$root" -type f -printf '%s\n' | awk '{ k += int($1 / 1024) + 1 } END { print k }')
Section: net
Priority: optional
Description: ${about[kvd]}
 kvd serves etcd's v3 and v2 APIs for service discovery, locks, leader election
 and configuration. It replicates data with Raft and is written in Python on
 Twisted.
END
chmod -R go-w,a+rX "$root"
# Checksums let "dpkg --verify kvd" detect modified files.
(cd "$root" && find opt usr -type f -print0 | sort -z | xargs -0 md5sum > DEBIAN/md5sums)
mkdir -p dist
dpkg-deb --root-owner-group -Zxz --build "$root" "dist/kvd_${version}_$architecture.deb" > /dev/null
rm -rf "$root"
echo "apt install ./dist/kvd_${version}_$architecture.deb"
