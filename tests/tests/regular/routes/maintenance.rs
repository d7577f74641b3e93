//! What visitors get during maintenance, and from a service without tasks.

use super::{address, curl, fails, shoal, wait_for};
use anyhow::{Result, ensure};
use shoal_tests::{Lan, cluster, finish};

const STACK: &str = "
services:
  web:
    image: busybox:1
    init: true
    command: sh -c 'echo open >/index.html; exec httpd -f -p 8000 -h /'
    deploy: {update_config: {monitor: 1s}}
    x-shoal:
      routes: [{host: shop.test, port: 8000, tls: 'off', error_page: sorry}]
configs:
  sorry: {content: <h1>Sorry</h1>}
";

#[test]
fn maintenance_applies_at_once_on_all_nodes_and_survives_a_deploy() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let one = &hosts[0];
    let deploy = "stack deploy -c /srv/compose.yaml shop";
    one.write_file("/srv/compose.yaml", STACK)?;
    one.write_file("/srv/page.html", "\u{feff}<p>Back at 10</p>")?;
    shoal(one, deploy)?;
    let get = |node: usize| curl(&lan.net, &address(node), "-i --max-time 10 http://shop.test/");
    wait_for("open", || get(1))?;

    fails(one, "stack maintenance on --retry-after 0s shop", "from 1s")?;
    shoal(
        one,
        &format!(
            "stack maintenance on --page /srv/page.html --retry-after 1s --allow {} shop",
            address(0)
        ),
    )?;
    for node in [0, 1] {
        let response = get(node)?;
        let parts = ["503", "Retry-After: 1\r", "text/html", "\n<p>Back at 10</p>"];
        ensure!(parts.iter().all(|part| response.contains(part)), "{response}");
    }
    one.write_file("/srv/compose.yaml", STACK.replace("open", "reopened"))?;
    shoal(one, deploy)?;
    ensure!(get(1)?.contains("Back at 10"));
    wait_for("reopened", || curl(&one.net()?, &address(1), "http://shop.test/"))?;
    wait_for("stack shop: maintenance-overdue", || {
        Ok(String::from_utf8(one.shoal_output(&["status"])?.stdout)?)
    })?;
    shoal(one, "stack maintenance off shop")?;
    ensure!(get(0)?.contains("reopened") && get(1)?.contains("reopened"));

    // A request that waited for a task would outlast curl's time limit.
    shoal(one, "service scale shop_web=0")?;
    let response = wait_for("503", || get(1))?;
    ensure!(response.ends_with("<h1>Sorry</h1>"), "{response}");
    fails(one, "config rm shop_sorry", "shop_web")?;
    wait_for("routed requests failed", || shoal(one, "service why shop_web"))?;
    finish(hosts)
}
