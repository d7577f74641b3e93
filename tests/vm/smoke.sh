#!/bin/busybox sh
# Runs the demo and further checks of a one-node cluster on a kernel with only cgroup v2. Prints one line per check.
# The last line is `vm: passed` or `vm: failed`; `cargo xtask vm` looks for it.
export PATH=/bin:/opt/shoal/target/dist/release HOME=/root
mount -t proc proc /proc && mount -t sysfs sys /sys && mount -t devtmpfs dev /dev
mkdir -p /dev/pts /dev/shm && mount -t devpts pts /dev/pts && mount -t tmpfs shm /dev/shm
mount -t securityfs security /sys/kernel/security
mount -t tmpfs run /run
mount -t cgroup2 -o nsdelegate,memory_recursiveprot cgroup /sys/fs/cgroup
modprobe overlay
ip link set lo up
hostname vm
echo "root:x:0:0::/root:/bin/sh" > /etc/passwd
echo "root:x:0:" > /etc/group
cd /root || exit 1

failed=0
check() { # WHAT COMMAND...
    what=$1; shift
    if out=$("$@" 2>&1); then echo "ok: $what"; else failed=1; printf 'NOT OK: %s\n%s\n' "$what" "$out"; fi
}
seen() { # PATTERN COMMAND...: its output has the extended pattern
    pattern=$1; shift
    out=$("$@" 2>&1); printf '%s\n' "$out" | grep -qE "$pattern" || { printf '%s\n' "$out"; false; }
}
within() { # COMMAND...: succeeds in 150 s; an emulated try takes about as long as a pause
    for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return 0; sleep 0.5; done
    "$@"
}
inside() { shoal exec "$1.1" sh -c "$2"; }
limit() { # FILE VALUE: a container's control group has it
    for file in /sys/fs/cgroup/shoal-*/*/"$1"; do [ "$(cat "$file")" = "$2" ] && return 0; done
    cat /sys/fs/cgroup/shoal-*/*/"$1"; false
}
refused() { # COMMAND...: the container may not
    seen '^REFUSED$' inside box "{ $*; } 2>/dev/null || echo REFUSED"
}
both() { # the page of each of two servers
    [ "$(for _ in $(seq 20); do wget -q -O- http://127.0.0.1:8080/; done | sort -u | wc -l)" = 2 ]
}
demo() { # as `make demo-dev` has it
    PATH="/opt/demo:$PATH" bash /opt/shoal/xtask/scripts/demo-dev
}
since_boot() { echo "time: $1 $(cut -d . -f 1 /proc/uptime) s after the kernel's start"; }
asking() { # until /tmp/enough is there: a line for each request
    while [ ! -e /tmp/enough ]; do
        if wget -q -O /dev/null http://127.0.0.1:8080/ 2>/dev/null; then echo answered; else echo lost; fi
        sleep 0.1
    done > /tmp/asked
}
same() { [ "$1" = "$2" ] || { echo "before: $1, after: $2"; false; }; }
labelled() { # LABEL COMMAND...: runs the command on the host with this AppArmor label
    sh -c 'echo "exec $0" > /proc/self/attr/apparmor/exec && exec "$@"' "$@"
}
load_profile() { echo "$1" | apparmor_parser --replace --skip-cache; }
finish() {
    since_boot "all is done"
    if [ $failed = 0 ]; then echo "vm: passed"; else echo "vm: failed"; fi
    poweroff -f
}

echo "kernel: $(uname -rm), controllers $(cat /sys/fs/cgroup/cgroup.controllers)"
mkdir -p image/bin && cp /bin/busybox image/bin/ && for name in sh sleep cat echo mknod mount id head tail hostname httpd mkdir nslookup wget; do ln -s busybox "image/bin/$name"; done
tar -C image -cf image.tar .

if [ "${only_shares:-}" = true ]; then . /opt/shares.sh; finish; fi

since_boot "the demo begins"
check "the demo shows all that it has to" demo
since_boot "the demo is over"
# The daemon runs under a profile like the one that it advises for user namespaces, and must replace an outdated profile.
check "the daemon's profile is loaded" load_profile 'profile shoald flags=(unconfined) { }'
check "an outdated profile is loaded" load_profile 'profile shoal-default { file, }'
check "a cluster comes up" labelled shoald shoal dev up --detach
check "an image is imported" shoal image import image.tar box:1
check "a service runs" shoal service create --name box --network host --limit-memory 32M --limit-pids 20 --limit-cpu 0.5 box:1 sleep 1000
check "its memory is limited" limit memory.max 33554432
check "its processes are limited" limit pids.max 20
check "its processor time is limited" limit cpu.max "50000 100000"
check "a command runs in it" seen hello inside box "echo hello"
check "the command has the filter" seen 'Seccomp:.2' inside box "cat /proc/self/status"
check "the command is in the container's control group" seen '^0::/$' inside box "cat /proc/self/cgroup"
check "it has the AppArmor profile" seen '^shoal-default .enforce.$' inside box "cat /proc/1/attr/apparmor/current"
check "so has the command" seen '^shoal-default .enforce.$' inside box "cat /proc/self/attr/apparmor/current"
peers='sleep 100 & cat /proc/$!/environ > /dev/null && kill $!'
check "its processes may inspect and signal each other" inside box "$peers"
# The kernel stacks labels like this if kernel.apparmor_restrict_unprivileged_unconfined is set, which older kernels lack.
for label in 'shoal-default//&unconfined' 'shoal-default//&shoald'; do
    check "so may processes with the label $label" labelled "$label" sh -c "$peers"
    check "they may not signal the host" seen 'Permission denied' labelled "$label" sh -c 'kill -0 1'
done
check "a container starts" shoal run -d --name stopped --network none box:1 sleep 1000
check "a daemon with a profile stops it" timeout 60 shoal stop -t 0 stopped
check "it is removed" shoal rm stopped
deaf='profile deaf flags=(attach_disconnected) { file, capability, network, unix, ptrace,'
check "a profile that refuses signals is loaded" load_profile "$deaf deny signal, }"
check "a container starts with it" shoal run -d --name deaf --network none --security-opt apparmor=deaf box:1 sleep 1000
for command in kill "stop -t 0" "rm -f"; do
    check "$command reports the refusal" seen 'still running.*Permission denied' sh -c "timeout 60 shoal $command deaf && echo succeeded"
done
check "the profile accepts signals" load_profile "$deaf signal, }"
check "the container is removed then" shoal rm -f deaf
check "it may not mount" refused mount -t tmpfs none /proc
# The serial device exists and the container may create its node, so only the device filter can deny access.
serial=$(cat /sys/class/tty/console/active)
check "the host may use the serial line" sh -c ": < /dev/$serial"
check "a container may make its file" inside box "mknod /serial c $(tr : ' ' < "/sys/class/tty/$serial/dev")"
check "and may not use it" seen "/serial: Operation not permitted" inside box ": < /serial"
check "it may use the null device" inside box "echo > /dev/null"
check "it may use terminals" inside box ": < /dev/ptmx"
check "it may not write to its control group" refused "echo max > /sys/fs/cgroup/memory.max"
check "memory that runs out is named" sh -c 'shoal service create -d --name eater --network host --restart-condition none --limit-memory 16M box:1 tail /dev/zero >/dev/null'
check "out of memory is told" within seen '[Oo]ut of memory|OOM' shoal service ps --no-trunc eater
before=$(shoal ps --format '{{.ID}} {{.Pid}}')
kill -9 "$(cat /run/shoal*/shoald.pid)"
check "the daemon comes back after kill -9" within shoal dev up --detach
check "it takes its containers up" within seen Running shoal service ps box
check "with the processes that they had" same "$before" "$(shoal ps --format '{{.ID}} {{.Pid}}')"
[ $failed = 0 ] || tail -n 40 /var/lib/shoal-dev/shoald.log
check "a network is made" shoal network create front
check "a web server runs on it" shoal service create --name web --network front --replicas 2 --publish 8080:80 --stop-signal KILL box:1 sh -c "mkdir -p /www; hostname > /www/index.html; exec httpd -f -p 80 -h /www"
check "its port answers" within wget -q -O- http://127.0.0.1:8080/
check "its port leads to both" within both
check "a client finds it by its name" shoal service create --name asker --network front --stop-signal KILL box:1 sleep 1000
check "the name leads to it" within inside asker "wget -q -O- http://web/"
check "a task is found by its slot" within inside asker "wget -q -O- http://2.web/"
check "names of others are refused" seen REFUSED inside asker "nslookup nobody.web || echo REFUSED"
asking &
kill -9 "$(cat /run/shoal*/shoald.pid)"
check "the port answers without the daemon" seen . wget -q -O- http://127.0.0.1:8080/
check "the daemon comes back once more" within shoal dev up --detach
touch /tmp/enough && wait $!
check "requests were made meanwhile" grep -q answered /tmp/asked
check "none of them was lost" sh -c '! grep lost /tmp/asked'
check "the name leads to it still" within inside asker "wget -q -O- http://web/"
check "a container runs and is removed" seen '^here$' shoal run --rm --network front box:1 sh -c "wget -q -O- http://web/ > /dev/null && echo here"
check "services are removed" shoal service rm box eater web asker
check "the cluster goes down" shoal dev down --purge
check "no control group is left" sh -c '! ls -d /sys/fs/cgroup/shoal-* 2>/dev/null'
check "no link is left" sh -c '! ip -o link | grep shoal'
check "no process is left" sh -c '! ps | grep -v grep | grep shoal-'
check "no mount is left" sh -c '! grep shoal /proc/mounts'
. /opt/shares.sh
. /opt/mesh.sh
finish
