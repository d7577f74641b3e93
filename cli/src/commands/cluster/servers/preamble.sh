# Precedes every script.
umask 022
export LC_ALL=C SHOAL_HOST=/run/shoal/shoal.sock PATH="$PATH:/usr/local/bin:/usr/sbin:/sbin"
# Minimal images have no cmp.
is_same() { [ -e "$2" ] && [ "$(sha256sum <"$1")" = "$(sha256sum <"$2")" ]; }
# Succeeds if all programs of the release in the folder $1 are installed, and its daemon runs.
is_installed() (
    cd "/var/cache/shoal/$1" || exit
    for file in usr/bin/* usr/libexec/shoal/* usr/lib/systemd/system/*; do is_same "$file" "/$file" || exit; done
    is_same usr/bin/shoald "/proc/$(cat /run/shoal/shoald.pid 2>/dev/null)/exe"
)
# Runs a package manager, and repeats it for up to 15 minutes while another one holds the lock, as on a new cloud server.
patiently() (
    deadline=$(($(date +%s) + 900))
    until said=$("$@" 2>&1 </dev/null); do
        case $said in *"locked by another"* | *"Could not get lock"*) [ "$(date +%s)" -lt $deadline ] && sleep 2 && continue ;; esac
        echo "$said" >&2
        exit 1
    done
)
