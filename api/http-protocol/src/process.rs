//! Starts `shoal-http`, or adopts the processes of an earlier daemon together with their listeners.

use crate::{Channel, Command, Status};
use rustix::{
    io::Errno,
    net::{self, AddressFamily, SocketFlags, SocketType, sockopt},
    process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open, pidfd_send_signal},
};
use std::{
    fs, io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener},
    os::{
        fd::OwnedFd,
        unix::fs::{DirBuilderExt as _, MetadataExt as _},
    },
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    net::UnixStream,
    time::{sleep, timeout},
};

/// A process that takes longer to start, to answer or to die is considered hung.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The interval at which a new process's socket is tried.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The number of connections that wait while no process accepts them. This is the kernel's default limit.
const BACKLOG: i32 = 4096;

/// A larger error log is emptied when a process starts.
const MAX_LOG_BYTES: u64 = 1 << 20;

#[derive(Clone, Debug)]
pub struct ProxyPaths {
    pub program: PathBuf,
    /// The directory of the control sockets. The dashboard's socket is beside it.
    pub sockets: PathBuf,
    /// The directory of `error.log` and `access/`.
    pub logs: PathBuf,
    /// The network namespace from which the proxy reaches tasks, if that is not the daemon's.
    pub namespace: Option<PathBuf>,
}

/// The HTTP and the HTTPS listener.
#[derive(Debug)]
pub struct Listeners(pub [TcpListener; 2]);

/// A running proxy. Dropping this leaves it running.
#[derive(Debug)]
pub struct ProxyProcess {
    pid: i32,
    pidfd: AsyncFd<OwnedFd>,
    socket: PathBuf,
    channel: Channel,
}

impl Listeners {
    /// Listens on all addresses, and shares those of the `current` listeners whose ports stay in use.
    pub fn bind(ports: [u16; 2], current: Option<&Self>) -> io::Result<Self> {
        let [http, https] = ports.map(|port| {
            let kept = current
                .into_iter()
                .flat_map(|it| &it.0)
                .find(|it| port_of(it) == port);
            let listener = kept.map_or_else(|| listen(port), TcpListener::try_clone);
            listener.map_err(|error| {
                let remedy = match error.kind() {
                    io::ErrorKind::PermissionDenied => {
                        "; it needs root, so choose one from 1024 with `shoal cluster update`"
                    }
                    _ => "",
                };
                io::Error::other(format!("cannot listen on port {port}: {error}{remedy}"))
            })
        });
        Ok(Self([http?, https?]))
    }

    pub fn ports(&self) -> [u16; 2] {
        self.0.each_ref().map(port_of)
    }
}

impl ProxyProcess {
    pub async fn start(paths: &ProxyPaths, Listeners([http, https]): &Listeners) -> io::Result<Self> {
        let access = paths.logs.join("access");
        for dir in [&paths.sockets, &access] {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(paths.logs.join("error.log"))?;
        if log.metadata()?.len() > MAX_LOG_BYTES {
            log.set_len(0)?;
        }
        let mut child = tokio::process::Command::new(&paths.program)
            .args([&paths.sockets, &access])
            .args(&paths.namespace)
            .env_clear()
            .stdin(OwnedFd::from(http.try_clone()?))
            .stdout(OwnedFd::from(https.try_clone()?))
            .stderr(log)
            .spawn()?;
        let socket = paths
            .sockets
            .join(format!("{}.sock", child.id().unwrap_or_default()));
        let connected = async {
            loop {
                match Self::connect(socket.clone()).await {
                    Ok(process) => return process,
                    Err(_not_yet) => sleep(POLL_INTERVAL).await,
                }
            }
        };
        let problem = tokio::select! {
            process = connected => {
                tokio::spawn(async move { child.wait().await });
                return Ok(process);
            }
            status = child.wait() => status?.to_string(),
            () = sleep(TIMEOUT) => child.kill().await.map(|()| "it hangs".to_owned())?,
        };
        Err(io::Error::other(format!(
            "{problem}; see {}/error.log",
            paths.logs.display()
        )))
    }

    /// Connects to all running processes, and removes the sockets of the others.
    pub async fn find(sockets: &Path) -> Vec<Self> {
        let mut found = Vec::new();
        for entry in fs::read_dir(sockets).into_iter().flatten().flatten() {
            match Self::connect(entry.path()).await {
                Ok(process) => found.push(process),
                Err(_exited) => drop(fs::remove_file(entry.path())),
            }
        }
        found
    }

    /// Sends a command and waits until it has taken effect. After an error the connection is unusable.
    pub async fn call(&mut self, command: &Command) -> io::Result<Status> {
        let exchange = async {
            self.channel.send(command).await?;
            self.channel.receive().await
        };
        timeout(TIMEOUT, exchange).await?
    }

    /// Returns the process's listeners, unless it has retired.
    pub fn listeners(&self) -> Option<Listeners> {
        let [http, https] = [0, 1].map(|number| {
            let socket = pidfd_getfd(&self.pidfd, number, PidfdGetfdFlags::empty()).ok()?;
            sockopt::socket_acceptconn(&socket).ok()?.then(|| socket.into())
        });
        Some(Listeners([http?, https?]))
    }

    /// Returns whether the process runs the file that is now at `program`.
    pub fn runs(&self, program: &Path) -> bool {
        let identify = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        identify(format!("/proc/{}/exe", self.pid).as_ref()) == identify(program)
    }

    /// Waits for a notice. Returns false if the process has exited instead.
    pub async fn notice(&mut self) -> bool {
        self.channel.readable().await
    }

    pub async fn exited(&self) {
        drop(self.pidfd.readable().await);
    }

    /// Ends the process if it still runs, and removes its socket.
    pub async fn kill(self) {
        let _may_have_exited = pidfd_send_signal(&self.pidfd, Signal::KILL);
        let _may_hang = timeout(TIMEOUT, self.exited()).await;
        drop(fs::remove_file(&self.socket));
    }

    async fn connect(socket: PathBuf) -> io::Result<Self> {
        let stream = UnixStream::connect(&socket).await?;
        let pid = stream.peer_cred()?.pid().unwrap_or_default();
        let pidfd = pidfd_open(Pid::from_raw(pid).ok_or(Errno::SRCH)?, PidfdFlags::empty())?;
        #[expect(
            deprecated,
            reason = "the replacement is unsafe because of types that can swap descriptors; this type cannot"
        )]
        let pidfd = AsyncFd::with_interest(pidfd, Interest::READABLE)?;
        Ok(Self {
            pid,
            pidfd,
            socket,
            channel: Channel::new(stream),
        })
    }
}

fn listen(port: u16) -> io::Result<TcpListener> {
    let open = |family| net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None);
    let (socket, address) = match open(AddressFamily::INET6) {
        Err(Errno::AFNOSUPPORT) => (open(AddressFamily::INET)?, Ipv4Addr::UNSPECIFIED.into()),
        socket => {
            let socket = socket?;
            sockopt::set_ipv6_v6only(&socket, false)?;
            (socket, Ipv6Addr::UNSPECIFIED.into())
        }
    };
    sockopt::set_socket_reuseaddr(&socket, true)?;
    net::bind(&socket, &SocketAddr::new(address, port))?;
    net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

fn port_of(listener: &TcpListener) -> u16 {
    listener.local_addr().map_or(0, |address| address.port())
}
