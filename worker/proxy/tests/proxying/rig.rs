//! A proxy with one service, whose tasks are addresses in 127.0.0.0/8 that share a port.

use anyhow::{Context, Result, ensure};
use shoal_core::{
    model::{IdGen, ServiceId, Slot, syntax::route::parse_route},
    routing::routes::ProxyConfig,
};
use shoal_http_protocol::{Command, Listeners, ProxyPaths, ProxyProcess, RoutedService, RoutedTask, Status};
use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};
use tokio::runtime::Runtime;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Rig {
    pub(crate) config: ProxyConfig,
    pub(crate) service: RoutedService,
    pub(crate) paths: ProxyPaths,
    /// The active process is last.
    processes: Vec<ProxyProcess>,
    listeners: Listeners,
    port: u16,
    manual: (mpsc::Sender<TcpStream>, mpsc::Receiver<TcpStream>),
    runtime: Runtime,
    _dir: tempfile::TempDir,
}

impl Rig {
    /// Starts a proxy and task 1. `PORT` in a route stands for the tasks' port.
    pub(crate) fn new(routes: &[&str]) -> Result<Self> {
        let bind = || TcpListener::bind("127.0.0.1:0");
        let dir = tempfile::tempdir()?;
        let first = bind()?;
        let port = first.local_addr()?.port();
        let routes = routes
            .iter()
            .map(|it| parse_route(&it.replace("PORT", &port.to_string())).map_err(anyhow::Error::msg));
        let mut rig = Self {
            config: ProxyConfig::default(),
            service: RoutedService {
                id: ServiceId::mint(&mut IdGen::new(Default::default())),
                name: "web".to_owned(),
                routes: routes.collect::<Result<_>>()?,
                canary: None,
                tasks: vec![task(1, 1)],
            },
            paths: ProxyPaths {
                namespace: None,
                program: env!("CARGO_BIN_EXE_shoal-http").into(),
                sockets: dir.path().join("run"),
                logs: dir.path().to_owned(),
            },
            processes: Vec::new(),
            listeners: Listeners([bind()?, bind()?]),
            port,
            manual: mpsc::channel(),
            runtime: Runtime::new()?,
            _dir: dir,
        };
        rig.serve(first);
        rig.replace_process()?;
        Ok(rig)
    }

    /// Makes the task at 127.0.0.`number` accept connections.
    pub(crate) fn listen(&self, number: u8) -> Result<()> {
        self.serve(TcpListener::bind((Ipv4Addr::new(127, 0, 0, number), self.port))?);
        Ok(())
    }

    /// Starts a process and retires the others.
    pub(crate) fn replace_process(&mut self) -> Result<()> {
        self.processes.push(
            self.runtime
                .block_on(ProxyProcess::start(&self.paths, &self.listeners))?,
        );
        self.apply().map(drop)
    }

    pub(crate) fn wait_for_retirement(&mut self) -> Result<()> {
        self.runtime
            .block_on(async { tokio::time::timeout(TIMEOUT, self.processes[0].exited()).await })?;
        self.processes.remove(0);
        Ok(())
    }

    /// Sends `config` and `service` to the proxy.
    pub(crate) fn apply(&mut self) -> Result<Status> {
        let mut command = Command {
            config: Some(Arc::new(self.config.clone())),
            services: Some(vec![Arc::new(self.service.clone())]),
            retire: false,
            close_connections: false,
            metrics: true,
            notices: true,
        };
        let mut active = None;
        for process in self.processes.iter_mut().rev() {
            active.get_or_insert(self.runtime.block_on(process.call(&command))?);
            command.retire = true;
        }
        active.context("no process")
    }

    pub(crate) fn https_port(&self) -> Result<u16> {
        Ok(self.listeners.0[1].local_addr()?.port())
    }

    /// Opens a connection and writes `text`, with CRLF for each newline.
    pub(crate) fn send(&self, text: &str) -> Result<TcpStream> {
        let mut stream = TcpStream::connect(self.listeners.0[0].local_addr()?)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        write(&mut stream, text)?;
        Ok(stream)
    }

    /// Returns the response to a request for `HOST/PATH` with these header lines.
    pub(crate) fn get(&self, url: &str, headers: &str) -> Result<String> {
        let (host, path) = url.split_once('/').context("no path")?;
        read_message(&mut self.send(&format!("GET /{path} HTTP/1.1\nHost: {host}\n{headers}\n"))?)
    }

    /// Runs curl, which reaches the HTTPS listener under any name and accepts any certificate.
    pub(crate) fn curl(&self, args: &str) -> Result<String> {
        let line = format!(
            "-sSki --noproxy * --connect-to ::{} {args}",
            self.listeners.0[1].local_addr()?
        );
        let output = std::process::Command::new("curl")
            .args(line.split(' '))
            .output()?;
        Ok(String::from_utf8([output.stdout, output.stderr].concat())?.replace('\r', ""))
    }

    /// Returns the task's end of the next request for a path with `/manual`, after its headers.
    pub(crate) fn next_manual(&self) -> Result<TcpStream> {
        Ok(self.manual.1.recv_timeout(TIMEOUT)?)
    }

    fn serve(&self, listener: TcpListener) {
        let manual = self.manual.0.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let manual = manual.clone();
                thread::spawn(move || echo(stream, &manual));
            }
        });
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        for process in self.processes.drain(..) {
            self.runtime.block_on(process.kill());
        }
    }
}

pub(crate) fn task(number: u8, slot: u32) -> RoutedTask {
    RoutedTask {
        address: [127, 0, 0, number].into(),
        slot: Slot::Replica(slot),
        draining: false,
        moved_ports: Vec::new(),
    }
}

pub(crate) fn write(stream: &mut TcpStream, text: &str) -> io::Result<()> {
    stream.write_all(text.replace('\n', "\r\n").as_bytes())
}

/// Reads headers and as much as their `Content-Length` states. Carriage returns are removed.
pub(crate) fn read_message(stream: &mut TcpStream) -> Result<String> {
    let mut reader = BufReader::with_capacity(1, stream);
    let mut text = String::new();
    while !text.ends_with("\r\n\r\n") {
        ensure!(reader.read_line(&mut text)? > 0, "closed after {text:?}");
    }
    let length = header(&text, "Content-Length").map_or(Ok(0), str::parse)?;
    reader.take(length).read_to_string(&mut text)?;
    Ok(text.replace('\r', ""))
}

pub(crate) fn header<'a>(message: &'a str, name: &str) -> Option<&'a str> {
    message
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

#[track_caller]
pub(crate) fn assert_has(message: &str, parts: &[&str]) {
    assert!(
        parts.iter().all(|part| message.contains(part)),
        "expected {parts:?} in {message}"
    );
}

/// Answers each request with its own text, and with the status in its header `Status`.
fn echo(mut stream: TcpStream, manual: &mpsc::Sender<TcpStream>) -> Result<()> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    loop {
        let request = read_message(&mut stream)?;
        if request.contains("/manual") {
            return Ok(manual.send(stream)?);
        }
        let status = header(&request, "Status").unwrap_or("200");
        let task = stream.local_addr()?.ip();
        let head = format!(
            "HTTP/1.1 {status} X\r\nTask: {task}\r\nContent-Length: {}\r\n\r\n",
            request.len()
        );
        stream.write_all((head + &request).as_bytes())?;
    }
}
