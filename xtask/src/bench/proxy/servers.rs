//! Starts the four proxies with one HTTPS route each, and an nginx behind them that returns 1,000 bytes.

use crate::clients;
use anyhow::Result;
use serde_json::json;
use shoal_tests::{Netns, WAIT_TIMEOUT, until};
use std::{
    fs,
    io::Write as _,
    net::TcpListener,
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::Path,
    process::{Child, Command, Stdio},
};

const NGINX: &str = "daemon off; master_process off; pid nginx.pid; events {} http { access_log off; keepalive_requests 1000000;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .; SERVER }";

const NGINX_PROXY: &str = "upstream task { server 127.0.0.1:8000; keepalive 64; keepalive_requests 1000000; }
    server { listen 4433 ssl http2; ssl_protocols TLSv1.3; ssl_certificate both.pem; ssl_certificate_key both.pem;
    location / { proxy_pass http://task; proxy_http_version 1.1; proxy_set_header Connection ''; proxy_set_header Host $host;
    proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto $scheme; } }";

const CADDY: &str = "{\nadmin off\nauto_https off\n}\nlocalhost:4432 {\ntls both.pem both.pem\nreverse_proxy 127.0.0.1:8000\n}\n";

const TRAEFIK: &str = "tls: {certificates: [{certFile: both.pem, keyFile: both.pem}]}
http:
  routers: {web: {rule: 'Host(`localhost`)', service: web, tls: {}}}
  services: {web: {loadBalancer: {servers: [{url: 'http://127.0.0.1:8000'}]}}}";

pub(super) struct Servers {
    /// Shoal's is first.
    pub(super) proxies: [Server; 4],
    _task: Server,
    _dir: tempfile::TempDir,
}

pub(super) struct Server {
    pub(super) name: &'static str,
    port: u16,
    process: Child,
}

impl Servers {
    pub(super) fn start(net: &Netns, dist: &Path) -> Result<Self> {
        let programs = clients::proxies()?;
        let dir = tempfile::tempdir()?;
        let pem = net.run("openssl", "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - -subj /CN=localhost -addext subjectAltName=DNS:localhost")?;
        let task = format!("server {{ listen 8000; return 200 {}; }}", "a".repeat(1000));
        for (name, text) in [
            ("both.pem", pem.as_str()),
            ("task.conf", &NGINX.replace("SERVER", &task)),
            ("proxy.conf", &NGINX.replace("SERVER", NGINX_PROXY)),
            ("Caddyfile", CADDY),
            ("routes.yaml", TRAEFIK),
        ] {
            fs::write(dir.path().join(name), text)?;
        }
        let start = |name, port, program: &str, args: &str| -> Result<Server> {
            let mut command = Command::new(programs.join(program));
            command
                .args(args.split(' '))
                .current_dir(&dir)
                .env_clear()
                .env("HOME", dir.path());
            let process = net.inside(|| command.stdout(Stdio::null()).spawn())??;
            Ok(Server { name, port, process })
        };
        let traefik = "--global.checknewversion=false --entrypoints.web.address=:4431 --providers.file.filename=routes.yaml";
        Ok(Self {
            _task: start(
                "task",
                8000,
                "nginx/usr/sbin/nginx",
                "-e stderr -p . -c task.conf",
            )?,
            proxies: [
                shoal(net, dist, dir.path(), &pem)?,
                start("Traefik", 4431, "traefik/conda/bin/traefik", traefik)?,
                start("Caddy", 4432, "caddy/conda/bin/caddy", "run")?,
                start(
                    "nginx",
                    4433,
                    "nginx/usr/sbin/nginx",
                    "-e stderr -p . -c proxy.conf",
                )?,
            ],
            _dir: dir,
        })
    }
}

impl Server {
    pub(super) fn url(&self) -> String {
        format!("https://localhost:{}/", self.port)
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}

fn shoal(net: &Netns, dist: &Path, dir: &Path, pem: &str) -> Result<Server> {
    let process = net.inside(|| {
        let listen = |port| TcpListener::bind(("127.0.0.1", port)).map(OwnedFd::from);
        Command::new(dist.join("shoal-http"))
            .args([dir, dir])
            .stdin(listen(80)?)
            .stdout(listen(443)?)
            .spawn()
    })??;
    let server = Server {
        name: "Shoal",
        port: 443,
        process,
    };
    let settings = json!({
        "http_port": 80, "https_port": 443, "nodes": [], "trusted_proxies": [], "access_log": false,
        "acme": "", "acme_root": "", "acme_email": "",
    });
    let command = json!({
        "config": {"settings": settings, "thumbprint": "", "credentials": {"host localhost": pem}},
        "services": [{
            "id": "a".repeat(25), "name": "web", "routes": [{"host": "localhost", "port": 8000}],
            "tasks": [{"address": "127.0.0.1", "slot": {"Replica": 1}, "draining": false}],
        }],
    });
    let mut control = until("the proxy", WAIT_TIMEOUT, || {
        Ok(UnixStream::connect(dir.join(format!("{}.sock", server.pid())))?)
    })?;
    writeln!(control, "{command}")?;
    Ok(server)
}
