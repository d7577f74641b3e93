//! The application in the containers, and its clients, which reach it through the routes of the nodes.

use super::{
    project::{STACK, Version},
    records::{Ledger, Period, Records},
};
use anyhow::{Context, Result, bail, ensure};
use shoal_tests::{Netns, echo_over};
use std::{
    io::{Read, Write},
    net::{Shutdown, SocketAddr, TcpStream},
    str::FromStr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::{Duration, SystemTime},
};

/// The files of the project's folder `app`. A record is synced before it is acknowledged. It has eight bytes, so that it never
/// spans two blocks: a full disk would keep its first digits, and the next record would be appended to them.
///
/// After SIGTERM, a server keeps running for two seconds if it has records, and otherwise for half a second. It appends its
/// instance to `writers` at its start. If it ever finds a later entry there, it records both in `overlaps`.
pub(super) const SCRIPTS: [(&str, &str); 5] = [
    (
        "serve",
        r#"#!/bin/sh -e
test -z "$BROKEN"
trap 'stopping=yes; touch /dev/shm/stopping' TERM
export INSTANCE="$(hostname)/$(cut -c-8 /proc/sys/kernel/random/uuid)"
ticks=2
if test -d /data; then
    echo "$INSTANCE" >>/data/writers
    ticks=8
fi
set +e
nc -ll -p 7000 -e cat &
httpd -f -p 8000 -h /app &
while test $ticks -gt 0; do
    sleep 0.25
    if test -d /data -a -z "$overlap" && last=$(tail -n 1 /data/writers) && test "$last" != "$INSTANCE"; then
        overlap="$INSTANCE+$last"
        echo "$overlap" >>/data/overlaps
    fi
    test -z "$stopping" || ticks=$((ticks - 1))
done
"#,
    ),
    (
        "migrate",
        "#!/bin/sh -e\ntest -z \"$BROKEN\"\necho $VERSION >>/data/migrations\nsync /data/migrations /data\n",
    ),
    (
        "job",
        "#!/bin/sh -e\ncat /proc/sys/kernel/random/uuid >>/data/executions\nsleep 3\n",
    ),
    (
        "cgi-bin/write",
        r#"#!/bin/sh -e
read -r number
printf '%7s\n' "$number" >>/data/records
sync /data/records /data
printf 'Content-Type: text/plain\r\n\r\nstored %s\n' "$number"
"#,
    ),
    (
        "cgi-bin/page",
        r#"#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n%s\n%s\n' "$INSTANCE" "$VERSION"
for file in /conf/version /data/records /data/migrations /data/executions /data/overlaps; do
    echo $(test -e $file && cat $file)
done
echo end
"#,
    ),
];

/// The file that a server creates when it receives its stop signal.
pub(super) const STOP_MARKER: &str = "/dev/shm/stopping";

const ECHO_PORT: u16 = 7000;

/// Covers TCP's retransmission backoff after the longest outage.
const ECHO_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between two writes, which leaves the CPU to the cluster.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// Far more than the records of a round.
const MAX_RESPONSE_BYTES: u64 = 1 << 20;

/// What a task reports about itself and its data.
#[derive(Debug)]
pub(super) struct Page {
    pub(super) task: String,
    /// Identifies one start of the task's container.
    pub(super) instance: String,
    pub(super) version: Version,
    pub(super) records: Records,
    pub(super) migrations: Vec<u32>,
    pub(super) executions: Vec<String>,
    /// The pairs of instances that have had the data at the same time.
    pub(super) overlaps: Vec<String>,
}

impl Page {
    pub(super) fn fetch(net: &Netns, address: &str, service: &str) -> Result<Self> {
        Self::parse(&request(net, address, service, "GET /cgi-bin/page", "")?)
    }

    pub(super) fn parse(body: &str) -> Result<Self> {
        let lines: Vec<_> = body.lines().collect();
        let [
            instance,
            variable,
            file,
            records,
            migrations,
            executions,
            overlaps,
            "end",
        ] = lines[..]
        else {
            bail!("incomplete page {body:?}");
        };
        Ok(Self {
            task: instance.split('/').next().unwrap_or_default().to_owned(),
            instance: instance.to_owned(),
            // No release has version 0, so a missing file counts as a wrong version.
            version: Version {
                variable: variable.parse().unwrap_or(0),
                file: file.parse().unwrap_or(0),
            },
            records: parse_words(records)?,
            migrations: parse_words(migrations)?,
            executions: parse_words(executions)?,
            overlaps: parse_words(overlaps)?,
        })
    }
}

pub(super) fn parse_words<T: FromStr, C: FromIterator<T>>(text: &str) -> Result<C> {
    let words = text.split_whitespace();
    words
        .map(|word| {
            word.parse()
                .ok()
                .with_context(|| format!("damaged entry {word:?}"))
        })
        .collect()
}

/// A client that writes records to one service until it is dropped.
pub(super) struct Writer {
    shared: Arc<Shared>,
    thread: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

#[derive(Default)]
struct Shared {
    ledger: Mutex<Ledger>,
    /// The service's current name.
    service: Mutex<String>,
    /// Locked during each write.
    turn: Mutex<()>,
}

impl Writer {
    /// Starts writing through each of the addresses in turn.
    pub(super) fn start(net: Netns, addresses: Vec<String>, service: String) -> Self {
        let shared = Arc::new(Shared {
            service: Mutex::new(service),
            ..Shared::default()
        });
        let (stop, stopped) = mpsc::channel();
        let state = Arc::clone(&shared);
        let thread = thread::spawn(move || {
            let is_running =
                |_: &&String| stopped.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout);
            for address in addresses.iter().cycle().take_while(is_running) {
                state.write(&net, address);
            }
        });
        Self {
            shared,
            thread: Some((stop, thread)),
        }
    }

    /// Directs the next writes to the service with this name.
    pub(super) fn set_service(&self, service: String) {
        *lock(&self.shared.service) = service;
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        lock(&self.shared.ledger)
    }

    /// Waits for the current write, and runs `work` before the next one.
    pub(super) fn paused<T>(&self, work: impl FnOnce() -> T) -> T {
        let _turn = lock(&self.shared.turn);
        work()
    }
}

impl Shared {
    fn write(&self, net: &Netns, address: &str) {
        let _turn = lock(&self.turn);
        let service = lock(&self.service).clone();
        let start = SystemTime::now();
        let number = lock(&self.ledger).begin_write();
        let response = request(
            net,
            address,
            &service,
            "POST /cgi-bin/write",
            &format!("{number}\n"),
        );
        if response.is_ok_and(|body| body == format!("stored {number}\n")) {
            lock(&self.ledger).acknowledge(number, Period::since(start));
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}

/// A connection to a service's echo port, which carries traffic until it is dropped.
pub(super) struct HeldConnection {
    stream: TcpStream,
    /// The start time of each completed exchange, and finally the error that ended them.
    echoes: mpsc::Receiver<Result<SystemTime>>,
    _stop: mpsc::Sender<()>,
}

impl HeldConnection {
    /// Connects to a service by its name, from a task's network namespace.
    pub(super) fn open(net: &Netns, service: &str) -> Result<Self> {
        let address = *net.lookup(service)?.first().context("the name is unknown")?;
        let mut stream = net.connect(&SocketAddr::new(address, ECHO_PORT).to_string())?;
        echo_over(&mut stream, "ping")?;
        stream.set_read_timeout(Some(ECHO_TIMEOUT))?;
        let (stop, stopped) = mpsc::channel();
        let (report, echoes) = mpsc::channel();
        let connection = Self {
            stream: stream.try_clone()?,
            echoes,
            _stop: stop,
        };
        thread::spawn(move || {
            while stopped.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let start = SystemTime::now();
                let echo = echo_over(&mut stream, "ping").map(|()| start);
                let has_failed = echo.is_err();
                if report.send(echo).is_err() || has_failed {
                    break;
                }
            }
        });
        Ok(connection)
    }

    /// Checks that every exchange so far has succeeded, and one more.
    pub(super) fn check(&self) -> Result<()> {
        let now = SystemTime::now();
        while self.echoes.recv()?? < now {}
        Ok(())
    }
}

impl Drop for HeldConnection {
    fn drop(&mut self) {
        // This interrupts the thread's read. It fails if the connection has been reset.
        drop(self.stream.shutdown(Shutdown::Both));
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the body of a successful response. HTTP/1.0 rules out a chunked one.
fn request(net: &Netns, address: &str, service: &str, line: &str, body: &str) -> Result<String> {
    let mut stream = net.connect(&format!("{address}:80"))?;
    let length = body.len();
    let request =
        format!("{line} HTTP/1.0\r\nHost: {service}.{STACK}.test\r\nContent-Length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    let read = stream.take(MAX_RESPONSE_BYTES).read_to_string(&mut response);
    read.context("no response")?;
    let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
    ensure!(
        head.split(' ').nth(1) == Some("200"),
        "unexpected response {response:?}"
    );
    Ok(body.to_owned())
}
