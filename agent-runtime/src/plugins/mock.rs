//! A plugin for unit tests. Like real plugins, it rejects a repeated `Create` or `Mount`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::UnixListener;
use tokio_util::task::AbortOnDropHandle;

use super::{PluginDirs, Plugins, Shared, lock};

#[derive(Debug, Default)]
pub(crate) struct MockState {
    pub(crate) volumes: BTreeMap<String, Value>,
    pub(crate) mounts: BTreeSet<String>,
    /// The methods that were called, without their prefix.
    pub(crate) calls: Vec<String>,
    /// Bodies that replace the responses to these methods. `None` makes the call hang after it took effect.
    pub(crate) faults: BTreeMap<&'static str, Option<String>>,
    pub(crate) data: PathBuf,
}

pub(crate) struct MockPlugin {
    pub(crate) state: Arc<Mutex<MockState>>,
    _server: AbortOnDropHandle<()>,
}

/// Returns a registry that looks for sockets and files in `dir`.
pub(crate) fn plugins_in(dir: &Path) -> Plugins {
    Plugins(Arc::new(Shared {
        dirs: PluginDirs {
            sockets: dir.to_owned(),
            specs: vec![dir.to_owned()],
        },
        ..Shared::default()
    }))
}

impl MockPlugin {
    pub(crate) fn start(dir: &Path, name: &str) -> Self {
        let listener = UnixListener::bind(dir.join(format!("{name}.sock"))).unwrap();
        let state = Arc::new(Mutex::new(MockState {
            data: dir.join("data"),
            ..MockState::default()
        }));
        let shared = Arc::clone(&state);
        let server = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, Arc::clone(&shared)));
            }
        });
        Self {
            state,
            _server: AbortOnDropHandle::new(server),
        }
    }

    /// Returns and clears the calls so far, except for handshakes.
    pub(crate) fn take_calls(&self) -> String {
        let mut calls = std::mem::take(&mut lock(&self.state).calls);
        calls.retain(|call| !["Activate", "Capabilities"].contains(&call.as_str()));
        calls.join(" ")
    }
}

/// Serves one request.
pub(crate) async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin, state: Arc<Mutex<MockState>>) {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
    }
    let method = head.split([' ', '.']).nth(2).unwrap();
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut request = vec![0; length.unwrap().parse().unwrap()];
    stream.read_exact(&mut request).await.unwrap();
    let body = {
        let mut state = lock(&state);
        let response = state.respond(method, &serde_json::from_slice(&request).unwrap());
        state
            .faults
            .get(method)
            .cloned()
            .unwrap_or(Some(response.to_string()))
    };
    let Some(body) = body else {
        return std::future::pending().await;
    };
    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    // The client closes the connection in the middle of an oversized response.
    drop(stream.write_all(response.as_bytes()).await);
    drop(stream.shutdown().await);
}

impl MockState {
    fn respond(&mut self, method: &str, request: &Value) -> Value {
        self.calls.push(method.to_owned());
        let text = |key: &str| request[key].as_str().unwrap_or_default().to_owned();
        let name = text("Name");
        let id = text("ID");
        let exists = self.volumes.contains_key(&name);
        match method {
            "Activate" => json!({"Implements": ["VolumeDriver"]}),
            "Capabilities" => json!({"Capabilities": {"Scope": "Global"}}),
            "List" => {
                json!({"Volumes": Vec::from_iter(self.volumes.keys().map(|name| json!({"Name": name})))})
            }
            "Get" if exists => json!({"Volume": {"Name": name}}),
            "Create" if !exists => {
                self.volumes.insert(name, request["Opts"].clone());
                json!({})
            }
            "Mount" if exists && self.mounts.insert(id.clone()) => {
                std::fs::create_dir_all(self.data.join(&name)).unwrap();
                json!({"mountpoint": self.data.join(name), "Err": null})
            }
            "Unmount" if self.mounts.remove(&id) => json!({}),
            "Remove" if self.mounts.is_empty() && self.volumes.remove(&name).is_some() => json!({"Err": ""}),
            _ => json!({"Err": format!("cannot {method}")}),
        }
    }
}
