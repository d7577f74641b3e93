# Prints what `cluster setup` and `upgrade` check, as lines of a key and a value. Changes nothing.
has() { command -v "$1" >/dev/null; }
echo "time $(date +%s)"
echo "name $(uname -n)"
echo "kernel $(uname -r)"
echo "machine $(uname -m)"
getconf GNU_LIBC_VERSION 2>/dev/null || true
for program in bash dpkg grep groupadd gzip ip sha256sum ss timeout; do has $program || echo "lacks $program"; done
if has apt-get; then
    if [ "$(cat /sys/module/apparmor/parameters/enabled 2>/dev/null)" = Y ] && ! has apparmor_parser; then echo "wants apparmor"; fi
    if modinfo drbd >/dev/null 2>&1 && ! has drbdadm; then echo "wants drbd-utils"; fi
fi
if [ -d /run/systemd/system ]; then echo "systemd yes"; fi
if [ -e /var/lib/shoal/node/node.json ]; then echo "member yes"; fi
if [ -e /var/cache/shoal/installing ]; then echo "unfinished yes"; fi
if [ ! -w /usr/bin ]; then echo "read-only yes"; fi
cache=/var/cache/shoal
[ -d $cache ] || cache=/var/cache
echo "cache-options $(findmnt -no OPTIONS -T $cache 2>/dev/null | tail -n 1)"
echo "previous $(cat /var/cache/shoal/previous/format 2>/dev/null)"
df -Pm /var/lib/shoal /var/lib 2>/dev/null | { read -r _ && read -r _ _ _ free _ && echo "free $free"; } || true
ss -Hltn 2>/dev/null | while read -r _ _ _ local _; do echo "port ${local##*:}"; done
ip -o addr show up scope global 2>/dev/null | while read -r _ link _ address flags; do
    case $link in lo | docker* | br-* | virbr* | cni* | podman* | lxc* | lxd*) continue ;; esac
    case " $flags" in *" secondary "* | *" temporary "* | *" deprecated "*) continue ;; esac
    echo "address ${address%/*}"
    echo "subnet $address"
done
shoal info --format 'version {{.ServerVersion}}
node {{.ID}}
cluster {{.Swarm.Cluster.ID}}' 2>/dev/null || true
