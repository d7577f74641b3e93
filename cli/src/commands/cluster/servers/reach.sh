# Prints those of the addresses after $1 whose port $1 accepts or refuses a connection. A firewall does neither.
port=$1
shift
for address; do
    if said=$(timeout 5 bash -c ': </dev/tcp/"$0"/"$1"' "$address" "$port" 2>&1) || echo "$said" | grep -q refused; then
        echo "$address"
    fi &
done
wait
