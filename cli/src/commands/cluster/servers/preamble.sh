# Precedes every script.
umask 022
export LC_ALL=C SHOAL_HOST=/run/shoal/shoal.sock PATH="$PATH:/usr/local/bin:/usr/sbin:/sbin"
# Succeeds if all programs of the release in the folder $1 are installed, and its daemon runs.
is_installed() (
    cd "/var/cache/shoal/$1" || exit
    for file in usr/bin/* usr/libexec/shoal/* usr/lib/systemd/system/*; do cmp -s "$file" "/$file" || exit; done
    cmp -s usr/bin/shoald "/proc/$(cat /run/shoal/shoald.pid 2>/dev/null)/exe"
)
