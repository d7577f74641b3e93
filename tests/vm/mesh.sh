# Tests an encrypted network between two nodes with the kernel's WireGuard. Sourced by smoke.sh.
host() { # NUMBER: a machine that holds its namespaces
    unshare -n -m -u sh -c "
        echo \$\$ > /tmp/host$1
        hostname host$1
        mount -t tmpfs run /run
        ip link set lo up
        exec sleep 100000" &
}
on() { # NUMBER COMMAND...: runs it on that machine
    number=$1; shift
    nsenter -t "$(cat "/tmp/host$number")" -n -m -u env SHOAL_HOST=unix:///run/shoal/shoal.sock "$@"
}
joined() {
    token=$(on 1 shoal cluster join-token -q worker) && on 2 shoal cluster join --token "$token" 10.77.0.1
}
server() { on 1 shoal exec client.1 nslookup server | sed -n 's/^Address: //p' | head -n 1; }
# Without libraries, busybox's wget cannot resolve host or service names, and fails when given a timeout.
page() { on 1 shoal exec client.1 wget -q -O- "http://$(server):80/"; }
asking_far() { # until /tmp/enough is there: a line for each request
    while [ ! -e /tmp/enough ]; do
        if seen '^far$' page > /dev/null; then echo answered; else echo lost; fi
    done > /tmp/asked
}
wide_stack() { # two tasks with 64 addresses each; the published port makes them known to every node
    echo "networks: {$(seq 32 | sed 's/.*/n&: {},/' | tr '\n' ' ')}"
    echo "services:
  web:
    image: box:1
    command: [sh, -c, 'mkdir -p /www; echo wide > /www/index.html; exec httpd -f -p 80 -h /www']
    ports: ['8080:80']
    networks: [$(seq 32 | sed 's/.*/n&,/' | tr '\n' ' ')]
    deploy: {replicas: 2, placement: {constraints: [node.hostname==host2]}}"
}
many_addresses() { # each route into the mesh is an allowed IP, and `network verify` compares those with the kernel's
    [ "$(on 1 nsenter -n/run/shoal/net/router /opt/demo/ip route show table all dev nodes-inner | grep -v table | grep -c via)" -gt 128 ]
}

host 1; host 2
within test -s /tmp/host1 && within test -s /tmp/host2
/opt/demo/ip link add eth0 netns "$(cat /tmp/host1)" type veth peer name eth0 netns "$(cat /tmp/host2)"
for number in 1 2; do
    on $number ip address add 10.77.0.$number/24 dev eth0
    on $number ip link set eth0 up
    on $number shoald --state-dir /var/lib/host$number --run-dir /run/shoal > /tmp/shoald$number.log 2>&1 &
    check "the daemon of host $number comes up" within on $number shoal image ls
    check "host $number has an image" on $number shoal image import /root/image.tar box:1
done
check "a cluster is made" on 1 shoal cluster init
check "another host joins it" joined
check "an encrypted network is made" on 1 shoal network create back
check "a server runs on the other host" on 1 shoal service create --name server --network back --constraint node.hostname==host2 --stop-signal KILL box:1 sh -c "mkdir -p /www; echo far > /www/index.html; exec httpd -f -p 80 -h /www"
check "a client runs on this one" on 1 shoal service create --name client --network back --constraint node.hostname==host1 --stop-signal KILL box:1 sleep 1000
check "the client reaches the server" within seen '^far$' page
check "by the kernel's WireGuard" seen '^kernel$' on 1 shoal node inspect --format '{{.Description.Encryption.WireGuard}}' self
check "nodes have agreed about keys" within seen '10.77.0.2' on 1 shoal node inspect --format '{{.Description.Encryption.Handshakes}}' self
check "all is as it should be" within on 1 shoal network verify
rm -f /tmp/enough; asking_far &
check "keys are changed" on 1 shoal cluster rotate-keys
check "the client reaches the server by the new ones" within seen '^far$' page
touch /tmp/enough && wait $!
check "requests were made meanwhile" grep -q answered /tmp/asked
check "none of them was lost" sh -c '! grep lost /tmp/asked'
check "all is as it should be still" within on 1 shoal network verify
check "an ipvlan network is made" on 1 shoal network create -d ipvlan --subnet 10.77.0.0/24 --ip-range 10.77.0.128/25 -o parent=eth0 lan
check "a server runs in it" on 1 shoal service create --name beside --network name=lan,ip=10.77.0.130 --constraint node.hostname==host2 --stop-signal KILL box:1 sh -c "mkdir -p /www; echo beside > /www/index.html; exec httpd -f -p 80 -h /www"
check "the other host reaches it by its own address" within seen '^beside$' on 1 wget -q -O- http://10.77.0.130:80/
wide_stack > /tmp/wide.yaml
check "a stack with many addresses runs on the other host" on 1 shoal stack deploy -c /tmp/wide.yaml wide
check "one peer has more than 128 allowed IPs" within many_addresses
check "a published port leads through the mesh" within seen '^wide$' on 1 wget -q -O- http://10.77.0.1:8080/
check "the kernel has all of them" within on 1 shoal network verify
[ $failed = 0 ] || tail -n 40 /tmp/shoald1.log /tmp/shoald2.log
since_boot "the encrypted network is done"
