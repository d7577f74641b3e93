# The scenario of import.rs. A script stands in for ssh, and the hosts are named 1, 2 and 3.
set -euo pipefail
on() { "$SHOAL_BENCH_SWARM" "$1" sh -ec "$2"; }
expect() { [[ $2 == *"$1"* ]] || { echo "line ${BASH_LINENO[0]}: expected '$1', found '$2'"; exit 1; }; }
printf '#!/bin/bash\nexec "$SHOAL_BENCH_SWARM" "${@: -2:1}" sh -c "${@: -1}"\n' >ssh
chmod +x ssh
export PATH=$PWD:$PATH IMAGE=$SHOAL_BENCH_SWARM_IMAGE
shoal() { "$PROGRAMS/shoal" -H ssh://1 "$@" 2>&1; }
state=/var/lib/docker/shoal-test
trap 'for n in 1 2 3; do on $n "pid=\$(cat /run/shoal/shoald.pid); kill \$pid; while [ -e /proc/\$pid/exe ]; do sleep 0.1; done
    shoald --state-dir $state$n down"; done' EXIT
for n in 1 2 3; do
    tar -C "$PROGRAMS" -c . | on $n 'tar -C /usr/bin -x'
    on $n "setsid shoald --state-dir $state$n >/var/log/shoald 2>&1 </dev/null &
        until shoal info >/dev/null 2>&1; do kill -0 \$!; sleep 0.1; done"
done
address=$(on 1 'docker info -f {{.Swarm.NodeAddr}}')
shoal cluster init --listen-addr "$address:2400" --dispatcher-heartbeat 3s >/dev/null
for n in 2 3; do on $n "shoal cluster join --listen-addr 0.0.0.0:2400 --token $(shoal cluster join-token -q worker) $address:2400"; done

on 1 'mkdir -p /srv/shop; cd /srv/shop; printf "top secret\n\n" >key; echo idle >idle; echo plain >conf; cat >compose.yaml' <<'END'
version: "3.9"
x-task: &task {image: $IMAGE, stop_grace_period: 1s, command: httpd -f -h /data}
services:
  db:
    <<: *task
    volumes: [data:/data, /anonymous]
    secrets: [key, shared]
    configs: [conf]
    ports: [{published: 8081, target: 80, mode: host}]
    deploy: {placement: {constraints: [node.labels.disk==ssd]}, update_config: {order: start-first}}
  web: {<<: *task, command: httpd -f, ports: ["8080:80"], networks: [default, outer], deploy: {replicas: 2}}
  agent: {<<: *task, volumes: [own:/data], deploy: {mode: global}}
  idle: {<<: *task, secrets: [idle], deploy: {replicas: 0}}
volumes: {data: {}, own: {}}
networks: {outer: {external: true}}
secrets: {key: {file: key}, idle: {file: idle}, shared: {external: true}}
configs: {conf: {file: conf}}
END
on 1 "cd /srv/shop; docker node update --label-add disk=ssd $(on 2 hostname); echo other | docker secret create shared -
    docker network create -d overlay outer; IMAGE=$IMAGE docker stack deploy -q --detach=false -c compose.yaml shop"
inside() { on "$1" "docker exec \$(docker ps -qf name=$2) sh -c '$3'"; }
inside 2 shop_db 'echo row >/data/index.html; echo loose >/anonymous/a; truncate -s 1G /data/holes; chown 70:71 /data'
for n in 1 2 3; do inside $n shop_agent "echo agent$n >/data/a"; done
on 1 "docker service create -q --name slots_q --stop-grace-period 1s -l com.docker.stack.namespace=slots --replicas 2 --mount 'src=q{{.Task.Slot}},dst=/q' $IMAGE httpd -f"
expect 'pass --one-way' "$(! shoal stack import slots 1 2 3)"
on 1 "docker service rm slots_q"
on 3 "docker volume create shop_data"
expect 'another volume shop_data' "$(shoal stack import shop 1 2 3 --plan)"
inventory() {
    on 1 'for kind in service secret config; do docker $kind ls -q; done; docker network ls -qf scope=swarm'
    for n in 1 2 3; do on $n 'docker ps -aqf name=shop_; docker images -q; find /var/lib/docker/volumes -path "*/_data/*" -printf "%p %s %T@\n"'; done
}
inventory | sort >before
expect "name all of Docker's machines" "$(! shoal stack import shop)"
expect 'Would copy volume shop_data' "$(shoal stack import shop 1 2 3 --plan)"
inventory | sort | diff before -
shoal stack import shop 1 2 3
inventory | sort | comm -23 before - | diff - /dev/null
expect $'row\nloose\ntop secret\n\nother\nplain' "$(shoal exec shop_db cat /data/index.html /anonymous/a /run/secrets/{key,shared} /conf)"
expect $'70:71\n0' "$(shoal exec shop_db sh -c 'stat -c %u:%g /data; stat -c %b /data/holes')"
expect idle "$(shoal service run shop_idle cat /run/secrets/idle)"
expect agent3 "$(shoal service run --replica "$(on 3 hostname)" shop_agent cat /data/a)"
expect row "$(shoal exec shop_web wget -qO- db)"
expect 404 "$(on 3 "busybox wget -Y off -qO- $address:8080 2>&1 || true")"
expect 'imported already' "$(shoal stack import shop 1 2 3)"
shoal exec shop_db sh -c 'echo newer >/data/index.html'
shoal stack import shop 1 2 3 --undo
expect row "$(inside 2 shop_db 'cat /data/index.html')"
expect 8080 "$(on 1 'docker service ls')"

on 2 'ln -s /bin/false /usr/local/bin/tar'
expect 'Docker serves again' "$(! shoal stack import shop 1 2 3)"
on 2 'rm /usr/local/bin/tar'
"$PROGRAMS/shoal" -H ssh://1 stack import shop 1 2 3 >log 2>&1 &
until grep -q 'Copying volume' log; do kill -0 $!; sleep 0.05; done
kill -KILL $!
expect 'Shoal runs shop' "$(shoal stack import shop 1 2 3)"
on 1 "cd /srv/shop; IMAGE=$IMAGE shoal stack deploy --plan --resolve-image never shop"
expect row "$(shoal exec shop_db cat /data/index.html)"

on 1 'cat >/usr/bin/docker-compose; chmod +x /usr/bin/docker-compose' <"$COMPOSE"
on 1 'mkdir -p "/srv/my blog/up"; cat >"/srv/my blog/compose.yaml"' <<'END'
x-task: &task {image: "local:1", stop_grace_period: 1s, volumes: [data:/data, ./up:/up]}
services:
  migrate: {<<: *task, command: sh -c 'echo -n once >>/data/index.html; echo upload >/up/a'}
  web:
    <<: *task
    command: httpd -f -h /data
    restart: always
    environment: {KEY: "${KEY:-none}"}
    ports: ["8090:80"]
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: {}}
END
on 1 "cd '/srv/my blog'; docker commit \$(docker create $IMAGE true) local:1; KEY=real docker-compose up -d"
expect 'variable KEY' "$(on 1 '! shoal stack import myblog 2>&1')"
on 1 'KEY=real shoal stack import myblog'
expect '<onceupload' "<$(shoal exec myblog_web cat /data/index.html /up/a)"
policy='docker inspect -f "{{.State.Status}} {{.HostConfig.RestartPolicy.Name}}" myblog-web-1'
expect 'exited no' "$(on 1 "$policy")"
expect 'running always' "$(on 1 "shoal stack import myblog --undo; $policy")"
expect once "$(on 3 "busybox wget -Y off -qO- $address:8090")"
