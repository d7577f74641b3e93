//! The example program. `hello serve` serves HTTP and UDP, `hello fetch URL` polls such a server, and `hello
//! check URL` sends one request and fails if there is no response.
//!
//! It is linked statically, so its image contains a single file. It handles SIGTERM itself and shuts down
//! gracefully, because PID 1 of a container has no default action for that signal.

use nix::sys::signal::{SigSet, Signal};
use std::{
    env,
    error::Error,
    io::{self, Read, Write},
    net::TcpStream,
    process::ExitCode,
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

mod serve;

/// Maximum response size in bytes. Longer responses are truncated.
const MAX_RESPONSE: u64 = 8 * 1024;

/// Timeout for reading a response.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let outcome = match words.as_slice() {
        ["serve", address] => shutdown_signal().and_then(|shutdown| serve::serve(address, &shutdown)),
        ["fetch", url] => shutdown_signal().and_then(|shutdown| fetch_until(&shutdown, url)),
        ["check", url] => check(url),
        ["about"] => about(),
        ["stamp"] => stamp(),
        _ => {
            print_error(
                "expected one of: hello serve ADDRESS:PORT | hello fetch http://HOST[:PORT]/ | hello check http://HOST[:PORT]/ | hello about | hello stamp",
            );
            return ExitCode::from(2);
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&error.to_string());
            ExitCode::FAILURE
        }
    }
}

/// Returns a channel that receives a message on SIGTERM or SIGINT. Call this before spawning other threads,
/// so that they inherit the signal mask.
fn shutdown_signal() -> Result<Receiver<()>, Box<dyn Error>> {
    let signals: SigSet = [Signal::SIGTERM, Signal::SIGINT].into_iter().collect();
    signals.thread_block()?;
    let (sender, shutdown) = mpsc::channel();
    thread::Builder::new().spawn(move || {
        // If waiting fails, the sender is dropped, which also shuts the process down.
        if signals.wait().is_ok() {
            sender.send(()).unwrap_or_default();
        }
    })?;
    Ok(shutdown)
}

/// Fetches `url` once a second and prints each result, until shutdown.
fn fetch_until(shutdown: &Receiver<()>, url: &str) -> Result<(), Box<dyn Error>> {
    let (address, path) = parse(url)?;
    loop {
        match fetch(&address, path) {
            Ok(body) => print_line(&format!("fetched: {}", body.trim_end())),
            Err(error) => print_line(&format!("cannot fetch {url}: {error}")),
        }
        // The receive timeout doubles as the polling interval.
        if shutdown.recv_timeout(Duration::from_secs(1)) != Err(RecvTimeoutError::Timeout) {
            return Ok(());
        }
    }
}

/// Fetches `url` once, for use as a health check.
fn check(url: &str) -> Result<(), Box<dyn Error>> {
    let (address, path) = parse(url)?;
    let body = fetch(&address, path).map_err(|error| format!("cannot fetch {url}: {error}"))?;
    print_line(body.trim_end());
    Ok(())
}

/// Splits a URL into `host:port` and the path.
fn parse(url: &str) -> Result<(String, &str), String> {
    let rest = url
        .strip_prefix("http://")
        .ok_or_else(|| format!("expected http://…, found {url}"))?;
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let has_port = authority.contains(':');
    let address = if has_port {
        authority.to_owned()
    } else {
        format!("{authority}:80")
    };
    Ok((address, path))
}

fn fetch(authority: &str, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(authority)?;
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    write!(
        stream,
        "GET /{path} HTTP/1.1\r\nHost: {authority}\r\nConnection: close\r\n\r\n"
    )?;
    let mut response = String::new();
    stream.take(MAX_RESPONSE).read_to_string(&mut response)?;
    let (_, body) = response
        .split_once("\r\n\r\n")
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(body.to_owned())
}

/// Prints the host name, PID and number of cores as seen by this process.
fn about() -> Result<(), Box<dyn Error>> {
    let threads = thread::available_parallelism()?;
    print_line(&format!(
        "host {}, process {}, {threads} cores",
        hostname(),
        std::process::id()
    ));
    Ok(())
}

/// Prints the start time in nanoseconds since the Unix epoch, then blocks forever. Used to measure container
/// start latency.
fn stamp() -> Result<(), Box<dyn Error>> {
    print_line(
        &SystemTime::now()
            .duration_since(UNIX_EPOCH)?
            .as_nanos()
            .to_string(),
    );
    loop {
        thread::park();
    }
}

fn hostname() -> String {
    env::var("HOSTNAME")
        .ok()
        .or_else(|| std::fs::read_to_string("/etc/hostname").ok())
        .map_or_else(|| "somewhere".to_owned(), |name| name.trim().to_owned())
}

/// Prints a line to stdout. Write errors are ignored so that a closed pipe does not stop the server.
fn print_line(line: &str) {
    drop(writeln!(io::stdout().lock(), "{line}"));
}

fn print_error(line: &str) {
    drop(writeln!(io::stderr().lock(), "hello: {line}"));
}
