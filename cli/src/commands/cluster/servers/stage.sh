# Unpacks the package on standard input, of kind $1 and checksum $2, and prints its version. Installs nothing.
# Minimal images have no tar, so the other arguments give each file of a tarball: its mode, first byte, length and path.
rm -rf /var/cache/shoal/staged
mkdir -p /var/cache/shoal/staged
cd /var/cache/shoal/staged
kind=$1
cat >"package.$kind"
echo "$2  package.$kind" | sha256sum -c >/dev/null
shift 2
case $kind in
deb) dpkg-deb -x package.deb . ;;
tar.gz) gzip -d package.tar.gz ;;
esac
while [ $# -gt 0 ]; do
    mkdir -p "${4%/*}"
    tail -c "+$2" package.tar | head -c "$3" >"$4"
    chmod "$1" "$4"
    shift 4
done
rm -f package.tar
usr/bin/shoald --version && ! ldd usr/libexec/shoal/* 2>/dev/null | grep 'not found' >&2 || {
    echo "These programs do not run on this $(uname -m) server. Name a package for it with --package." >&2
    exit 1
}
