//! Routing table for `/containers`.
//!
//! `docs/docker.md` is generated from it.

use super::{attach, change, create, files, get_logs, inspect, links, list, prune, stats, update};
use crate::{
    calls::{Call, refused, served},
    logs,
};

pub(crate) const CALLS: &[Call] = &[
    served!(
        "GET",
        "/containers/json",
        ["all", "limit", "size", "filters"],
        "lists this node's containers, those of services included",
        list::list
    ),
    served!(
        "POST",
        "/containers/create",
        ["name", "platform"],
        "creates a container; 409 if the name is in use",
        create::create
    ),
    served!(
        "GET",
        "/containers/{id}/json",
        ["size"],
        "inspects a container",
        inspect::inspect
    ),
    served!(
        "POST",
        "/containers/{id}/start",
        ["detachKeys"],
        "starts a container, with the files that it wrote before",
        change::start
    ),
    served!(
        "POST",
        "/containers/{id}/stop",
        ["t", "signal"],
        "sends the stop signal, and kills after `t` seconds",
        change::stop
    ),
    served!(
        "POST",
        "/containers/{id}/restart",
        ["t", "signal"],
        "stops and starts a container",
        change::restart
    ),
    served!(
        "POST",
        "/containers/{id}/kill",
        ["signal"],
        "sends a signal, `KILL` by default",
        change::kill
    ),
    served!(
        "POST",
        "/containers/{id}/pause",
        [],
        "freezes all processes of a container",
        change::pause
    ),
    served!(
        "POST",
        "/containers/{id}/unpause",
        [],
        "resumes a paused container",
        change::unpause
    ),
    served!(
        "POST",
        "/containers/{id}/rename",
        ["name"],
        "renames a container",
        change::rename
    ),
    served!(
        "POST",
        "/containers/{id}/update",
        [],
        "changes the restart policy and limits",
        update::update
    ),
    served!(
        "DELETE",
        "/containers/{id}",
        ["v", "force"],
        "removes a container; with `v`, also its anonymous volumes that no other container mounts",
        change::remove
    ),
    served!(
        "DELETE",
        "/containers/{id}/{link}",
        ["link", "v", "force"],
        "removes a link of the default network: `docker rm --link`",
        links::remove
    ),
    served!(
        "POST",
        "/containers/{id}/wait",
        ["condition"],
        "waits for a container to end, and returns its exit code",
        change::wait
    ),
    served!(
        "POST",
        "/containers/{id}/attach",
        ["detachKeys", "logs", "stderr", "stdin", "stdout", "stream"],
        "connects to a container's streams, also before it starts",
        attach::attach
    ),
    served!(
        "POST",
        "/containers/{id}/resize",
        ["h", "w"],
        "resizes a container's terminal",
        attach::resize
    ),
    served!(
        "GET",
        "/containers/{id}/logs",
        logs::PARAMETERS,
        "returns or follows a container's log",
        get_logs
    ),
    served!(
        "GET",
        "/containers/{id}/top",
        ["ps_args"],
        "lists a container's processes",
        stats::top
    ),
    served!(
        "GET",
        "/containers/{id}/stats",
        ["one-shot", "stream"],
        "returns or streams a container's use of resources",
        stats::stats
    ),
    served!(
        "HEAD",
        "/containers/{id}/archive",
        ["path"],
        "describes a file of a container",
        files::stat
    ),
    served!(
        "GET",
        "/containers/{id}/archive",
        ["path"],
        "returns files of a container as a tar archive",
        files::read
    ),
    served!(
        "PUT",
        "/containers/{id}/archive",
        ["copyUIDGID", "noOverwriteDirNonDir", "path"],
        "unpacks a tar archive into a container",
        files::write
    ),
    served!(
        "GET",
        "/containers/{id}/changes",
        [],
        "lists the files that differ from the image",
        files::changes
    ),
    served!(
        "GET",
        "/containers/{id}/export",
        [],
        "returns all files of a container as a tar archive",
        files::export
    ),
    served!(
        "POST",
        "/commit",
        [
            "author",
            "changes",
            "comment",
            "container",
            "pause",
            "repo",
            "tag"
        ],
        "creates an image from a container",
        files::commit
    ),
    served!(
        "POST",
        "/containers/prune",
        ["filters"],
        "removes stopped containers",
        prune
    ),
    served!(
        "POST",
        "/networks/{name}/connect",
        [],
        "connects a container to a network, also while it runs",
        crate::networks::members::connect
    ),
    served!(
        "POST",
        "/networks/{name}/disconnect",
        [],
        "disconnects a container from a network",
        crate::networks::members::disconnect
    ),
    served!(
        "GET",
        "/containers/{id}/attach/ws",
        ["detachKeys", "logs", "stderr", "stdin", "stdout", "stream"],
        "attaches over a WebSocket",
        attach::attach_websocket
    ),
    refused!(
        "GET",
        "/containers/{id}/checkpoints",
        "containers cannot be frozen to disk"
    ),
    refused!(
        "POST",
        "/containers/{id}/checkpoints",
        "containers cannot be frozen to disk"
    ),
    refused!(
        "DELETE",
        "/containers/{id}/checkpoints/{name}",
        "containers cannot be frozen to disk"
    ),
];
