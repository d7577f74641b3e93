# Prints what `cluster setup` and `upgrade` check, as lines of a key and a value. Changes nothing.
echo "time $(date +%s)"
echo "name $(uname -n)"
echo "kernel $(uname -r)"
if [ -d /run/systemd/system ]; then echo "systemd yes"; fi
if [ -e /var/lib/shoal/node/node.json ]; then echo "member yes"; fi
if [ -e /var/cache/shoal/installing ]; then echo "unfinished yes"; fi
echo "previous $(cat /var/cache/shoal/previous/format 2>/dev/null)"
df -Pm /var/lib/shoal /var/lib 2>/dev/null | awk 'NR == 2 { print "free " $4 }'
ss -Hltn 2>/dev/null | awk '{ sub(/.*:/, "", $4); print "port " $4 }'
ip -o addr show up scope global | awk '$2 !~ /^(lo$|docker|br-|virbr|cni|podman|lxc|lxd)/ && !/ (secondary|temporary|deprecated) / {
    sub(/\/.*/, "", $4); print "address " $4 }'
shoal info --format 'version {{.ServerVersion}}
node {{.ID}}
cluster {{.Swarm.Cluster.ID}}' 2>/dev/null || true
