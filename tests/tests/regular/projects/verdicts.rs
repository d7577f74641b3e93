//! The verdicts and handovers that need a real node: taken ports, static addresses, restores and empty selections.

use super::expect;
use anyhow::Result;
use shoal_tests::{Lan, cluster, finish, folder_store};

const PROJECT: &str = r#"
name: shop
services:
  web:
    image: busybox:1
    command: sh -c 'mkdir -p /www; echo ${RELEASE:-1} >/www/index.html; exec httpd -f -p 80 -h /www'
    stop_signal: KILL
    ports: ['${PORT:-8080}:80']
    volumes: [data:/data]
    networks: {back: {ipv4_address: 10.77.0.9}}
    deploy: {update_config: {monitor: 1ms}}
  spare:
    image: busybox:1
    deploy: {replicas: 0}
networks: {back: {ipam: {config: [{subnet: 10.77.0.0/24}]}}}
volumes: {data: {}}
"#;

#[test]
fn commands_on_a_server_report_the_leaders_verdict() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let host = &hosts[0];
    folder_store(&hosts)?;
    host.net()?.listen("0.0.0.0:8090", drop)?;
    host.write_file("/srv/My Shop/compose.yaml", PROJECT)?;
    for (script, part) in [
        ("! shoal compose stop", "no service of this project is deployed"),
        ("shoal up", "Converged"),
        (
            "RELEASE=2 shoal up; shoal exec web wget -qO- 10.77.0.9 | sed s/^/release/",
            "release2",
        ),
        ("! shoal compose start spare", "scaled to 0"),
        (
            "shoal compose stop web; shoal compose run -p 8085:80 web sh -c 'exit 7' || echo code $?",
            "code 7",
        ),
        ("shoal compose run -p 8085:80 web true && echo done", "done"),
        ("! shoal compose run -p 8090:80 web sleep 100", "8090"),
        (
            "shoal volume backup --to far shop_data; shoal volume restore shop_data; shoal service ls",
            "0/0",
        ),
        ("! PORT=8090 shoal up", "8090/tcp is taken"),
    ] {
        expect(host, script, &[part])?;
    }
    finish(hosts)
}
