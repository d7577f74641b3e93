# Sends $2 datagrams to the UDP port $1 of each following address. Then prints how many datagrams this server has received
# for ports without a listener, which shows that they arrive before anything listens.
port=$1 count=$2
shift 2
for address; do
    bash -c 'for _ in $(seq "$2"); do echo >/dev/udp/"$0"/"$1"; done' "$address" "$port" "$count" 2>/dev/null || true
done
v4=$(grep '^Udp: [0-9]' /proc/net/snmp | cut -d ' ' -f 3)
v6=$(grep '^Udp6NoPorts' /proc/net/snmp6 2>/dev/null | cut -f 2)
echo $((v4 + ${v6:-0}))
