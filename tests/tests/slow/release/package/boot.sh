#!/bin/bash
# Boots the host's systemd as process 1 of new namespaces, like a container with a whole system: boot.sh NAME FOLDER
#
# Processes, mounts, network and control groups are its own. /usr is an overlay over the host's, and the list of installed
# packages is a copy. FOLDER is mounted at /mnt; FOLDER/root keeps the files for the next boot. Prints the host's pid of
# process 1, waits until the system is off, and removes its control groups.
set -euo pipefail
name=$1 folder=$2

groups=()
make_group() { groups+=("$1"); mkdir "$1"; }
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    echo "+cpu +memory +pids" >/sys/fs/cgroup/cgroup.subtree_control
    make_group "/sys/fs/cgroup/$name"
else
    for hierarchy in /sys/fs/cgroup/*/; do
        # Symbolic links are further names of the same hierarchy.
        [ ! -L "${hierarchy%/}" ] || continue
        make_group "$hierarchy$name"
        # A new cpuset group is empty, and no process can be added before these are set.
        for file in cpuset.cpus cpuset.mems; do
            [ ! -e "$hierarchy$file" ] || cat "$hierarchy$file" >"$hierarchy$name/$file"
        done
    done
fi

# Runs in the new namespaces.
start_systemd() {
    set -euo pipefail
    hostname "$1"
    ip link set lo up
    ip link add eth0 type veth peer name other
    ip address add 192.0.2.10/24 dev eth0
    ip link set eth0 up
    ip link set other up
    ip route add default via 192.0.2.1
    mount --bind "$2/root" "$2/root"
    cd "$2/root"
    mkdir -p upper work usr etc/systemd/system proc sys dev run tmp mnt old root var/lib/dpkg
    ln -sfn usr/bin usr/sbin usr/lib usr/lib64 .
    mount -t overlay -o lowerdir=/usr,upperdir=upper,workdir=work usr usr
    # Not an overlay: dpkg fails with "Stale file handle" if the host installs a package meanwhile.
    [ -e var/lib/dpkg/status ] || cp -r /var/lib/dpkg/{info,status} var/lib/dpkg/
    mount --bind "$2" mnt
    mount -t proc proc proc
    mount -t sysfs sysfs sys
    mount -t tmpfs groups sys/fs/cgroup
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        mount -t cgroup2 groups sys/fs/cgroup
    else
        for hierarchy in /sys/fs/cgroup/*; do
            [ ! -L "$hierarchy" ] || continue
            kind=${hierarchy##*/}
            mkdir "sys/fs/cgroup/$kind"
            case $kind in
                unified) mount -t cgroup2 groups sys/fs/cgroup/unified ;;
                systemd) mount -t cgroup -o none,name=systemd groups sys/fs/cgroup/systemd ;;
                *) mount -t cgroup -o "$kind" groups "sys/fs/cgroup/$kind" ;;
            esac
        done
    fi
    mount -t tmpfs dev dev
    for device in null zero full random urandom tty; do
        touch "dev/$device"
        mount --bind "/dev/$device" "dev/$device"
    done
    mkdir dev/pts dev/shm
    mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
    ln -s pts/ptmx dev/ptmx
    ln -s /proc/self/fd dev/fd
    mount -t tmpfs run run
    [ -e etc/group ] || cp /etc/passwd /etc/group /etc/nsswitch.conf etc/
    printf "127.0.0.1 localhost %s\n" "$1" >etc/hosts
    [ -e etc/machine-id ] || : >etc/machine-id
    # Container images often have this file, which forbids packages to start services.
    rm -f usr/sbin/policy-rc.d
    # These units would change the kernel and the devices, which are the host's.
    for unit in systemd-sysctl systemd-modules-load kmod-static-nodes systemd-udevd systemd-udev-trigger; do
        ln -sf /dev/null "etc/systemd/system/$unit.service"
    done
    pivot_root . old
    umount --lazy old
    exec env -i PATH=/usr/sbin:/usr/bin container=test /lib/systemd/systemd --unit=multi-user.target
}
export -f start_systemd

mkdir -p "$folder/root"
(
    for group in "${groups[@]}"; do echo "$BASHPID" >"$group/cgroup.procs"; done
    exec unshare --fork --kill-child --pid --mount --uts --ipc --net --cgroup --propagation private \
        bash -c 'start_systemd "$@"' bash "$name" "$folder" >"$folder/boot.log" 2>&1
) &
# `unshare` may also have failed: then boot.log says why.
until pgrep -P $! || ! kill -0 $! 2>/dev/null; do :; done
wait $! || true
for group in "${groups[@]}"; do find "$group" -depth -type d -exec rmdir {} +; done
