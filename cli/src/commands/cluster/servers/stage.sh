# Unpacks the package on standard input, of kind $1 and checksum $2, and prints its version. Installs nothing.
rm -rf /var/cache/shoal/staged
mkdir -p /var/cache/shoal/staged
cd /var/cache/shoal/staged
cat >"package.$1"
echo "$2  package.$1" | sha256sum -c >/dev/null
case $1 in
deb) dpkg-deb -x package.deb . ;;
*) tar -x --no-same-owner --strip-components=1 -f package.tar && rm package.tar || exit ;;
esac
if findmnt -no OPTIONS -T . 2>/dev/null | tail -1 | grep -qw noexec; then
    echo "/var/cache/shoal is mounted with noexec, so the programs cannot be checked. Mount it with exec." >&2
    exit 1
fi
usr/bin/shoald --version && ! ldd usr/libexec/shoal/* 2>/dev/null | grep 'not found' >&2 || {
    echo "These programs do not run on this $(uname -m) server. Name a package for it with --package." >&2
    exit 1
}
