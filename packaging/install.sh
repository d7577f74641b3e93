#!/bin/sh
# Installs a release of Shoal on a workstation: sh install.sh [PREFIX]
# It starts no daemon. `shoal cluster setup` uploads this installation to servers.
set -eu

fail() {
    echo "install.sh: $1" >&2
    exit 1
}

# A truncated download of this script runs nothing.
main() {
    prefix=${1:-/usr/local}
    # The release workflow fills this in.
    url=${SHOAL_RELEASE_URL:-@URL@}
    case $url in @*) fail "set SHOAL_RELEASE_URL to the folder of a release" ;; esac
    platform=$(uname -sm | sed 's/^Linux /linux-/; s/^Darwin /macos-/; s/arm64$/aarch64/')
    mkdir -p "$prefix/bin" && [ -w "$prefix/bin" ] || fail "cannot write to $prefix: use sudo, or name a folder such as ~/.local"
    work=$(mktemp -d "$prefix/.shoal.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    trap 'exit 130' INT TERM
    curl -fsSL "$url/SHA256SUMS" -o "$work/sums"
    line=$(grep " shoal-[0-9A-Za-z.-]*-$platform\.tar\.gz$" "$work/sums") || fail "this release has no package for $platform"
    curl -fsSL "$url/${line##* }" -o "$work/package"
    sum=$({ sha256sum 2>/dev/null || shasum -a 256; } <"$work/package")
    [ "${sum%% *}" = "${line%% *}" ] || fail "the checksum of ${line##* } is wrong; nothing was installed"
    umask 022
    tar -C "$work" --no-same-owner --strip-components=1 -xzf "$work/package"
    version=$("$work/usr/bin/shoal" --version) || fail "the programs do not run on this machine; nothing was installed"
    # Renaming also replaces a program that is running. The systemd unit suits only /usr.
    (cd "$work/usr" && find . -type f ! -path './lib/*') | while read -r file; do
        mkdir -p "$prefix/${file%/*}"
        mv -f "$work/usr/$file" "$prefix/$file"
    done
    echo "Installed $version in $prefix/bin."
    [ "$(command -v shoal)" = "$prefix/bin/shoal" ] || echo "Put that folder first in PATH."
}

main "$@"
