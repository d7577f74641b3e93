# Prints those of the given addresses whose port 2377 accepts or refuses a connection. A firewall does neither.
for address; do
    if said=$(timeout 5 bash -c ': </dev/tcp/"$0"/2377' "$address" 2>&1) || echo "$said" | grep -q refused; then
        echo "$address"
    fi &
done
wait
