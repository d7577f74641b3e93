//! The commands, one per file, with their dispatch and shared helpers.
//!
//! A command makes no decisions about the cluster: it sends requests, displays the responses and waits.

pub(crate) mod address;
pub(crate) mod alert;
mod archive;
pub(crate) mod attach;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod build;
pub(crate) mod builder;
pub(crate) mod cluster;
pub(crate) mod commit;
pub(crate) mod completion;
mod conflict;
pub(crate) mod container;
pub(crate) mod context;
pub(crate) mod cp;
pub(crate) mod dashboard;
pub(crate) mod debug_bundle;
pub(crate) mod dev;
pub(crate) mod diff;
pub(crate) mod events;
pub(crate) mod exec;
pub(crate) mod export;
pub(crate) mod generate_man;
pub(crate) mod image;
pub(crate) mod info;
pub(crate) mod inspect;
pub(crate) mod invite;
pub(crate) mod job;
pub(crate) mod kill;
pub(crate) mod login;
pub(crate) mod logout;
pub(crate) mod logs;
mod multi;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod pause;
pub(crate) mod payload;
pub(crate) mod plugin;
pub(crate) mod port_forward;
pub(crate) mod ps;
mod resolve;
pub(crate) mod route;
pub(crate) mod run;
pub(crate) mod service;
mod session;
mod short_names;
pub(crate) mod stack;
pub(crate) mod stats;
mod status;
mod support;
pub(crate) mod system;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod user;
pub(crate) mod version;
pub(crate) mod volume;

use crate::{
    args::{Arguments, Command},
    complete::{Names, names},
    connect::{Connection, HostArgs},
};
use anyhow::Result;
use shoal_core::model::WallTime;
use std::time::SystemTime;

#[cfg(test)]
pub(crate) use service::parse_spec;

/// The connection settings passed to every command.
#[derive(Clone, Debug, Default)]
pub(crate) struct Client {
    pub(crate) host: HostArgs,
    /// The target of node-local calls, if it is not the daemon's own node.
    node: Option<String>,
    /// An open connection, which overrides `host`.
    connection: Option<Connection>,
}

impl Client {
    /// Returns a client whose commands all use this connection.
    fn over(connection: Connection) -> Self {
        Self {
            connection: Some(connection),
            ..Self::default()
        }
    }

    pub(crate) async fn connect(&self) -> Result<Connection> {
        let connection = match &self.connection {
            Some(connection) => connection.clone(),
            None => Connection::open(&self.host.resolve()?).await?,
        };
        match &self.node {
            Some(node) => connection.for_node(node),
            None => Ok(connection),
        }
    }
}

// The flag of commands that act on node-local resources.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct NodeArg {
    /// Target node, by hostname or ID (default: the connected daemon's node)
    #[arg(long, global = true, value_name = "NODE", add = names(Names::Nodes))]
    node: Option<String>,
}

impl NodeArg {
    fn name(&self) -> Option<String> {
        self.node.clone()
    }

    fn apply_to(self, client: &Client) -> Client {
        Client {
            node: self.node,
            ..client.clone()
        }
    }
}

// The arguments of a top-level command that acts on one node.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct OnNode<T: clap::Args> {
    #[command(flatten)]
    args: T,
    #[command(flatten)]
    node: NodeArg,
}

/// Returns the local wall-clock time.
pub(crate) fn now() -> WallTime {
    let since = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    WallTime(i64::try_from(since.as_nanos()).unwrap_or(i64::MAX))
}

/// Generates an ID for one write, which makes it safe to retry.
pub(crate) fn request_id() -> String {
    use std::hash::BuildHasher;
    let mut seed = [0; 32];
    for (index, part) in seed.chunks_exact_mut(8).enumerate() {
        // The standard library seeds `RandomState` from the operating system.
        let random = std::collections::hash_map::RandomState::new().hash_one((index, now().0));
        part.copy_from_slice(&random.to_le_bytes());
    }
    let mut ids = shoal_core::model::IdGen::new(seed);
    shoal_core::model::RequestId::mint_at(&mut ids, now()).to_string()
}

pub(crate) async fn run(
    Arguments {
        host,
        journal,
        mut command,
    }: Arguments,
) -> Result<()> {
    journal.open()?;
    // Apply --force first: resolving a short name asks for confirmation if the stack belongs to another project.
    if let Command::Service(command) = &command
        && let Some(force) = command.force()
    {
        force.apply();
    }
    let result = async {
        let client = Box::pin(short_names::resolve(host, &mut command)).await?;
        Box::pin(dispatch(client, command)).await
    };
    // A command that has failed may have changed something too.
    let result = Box::pin(result).await;
    let saved = crate::journal::save();
    result.and(saved)
}

async fn dispatch(client: Client, command: Command) -> Result<()> {
    match command {
        Command::Up(args) => Box::pin(stack::up::run(&client, *args)).await,
        Command::Down(args) => Box::pin(stack::down::run(&client, args)).await,
        Command::Compose(args) => Box::pin(stack::compose::run(&client, *args)).await,
        Command::Dev(command) => dev::run(&client, command).await,
        Command::Cluster(command) => cluster::run(&client, command).await,
        Command::Context(command) => context::run(&client, command).await,
        Command::Service(command) => Box::pin(service::run(&client, command)).await,
        Command::Stack(command) => stack::run(&client, command).await,
        Command::Network(command) => network::run(&client, command).await,
        Command::Secret(command) => payload::run(&client, command).await,
        Command::Config(command) => payload::run(&client, command).await,
        Command::Node(command) => node::run(&client, command).await,
        Command::Job(command) => job::run(&client, command).await,
        Command::Status(list) => status::run(&client, list).await,
        Command::Address(command) => address::run(&client, command).await,
        Command::Alert(command) => alert::run(&client, command).await,
        Command::DebugBundle(args) => debug_bundle::run(&client, args).await,
        Command::Route(command) => route::run(&client, command).await,
        Command::Token(command) => token::run(&client, command).await,
        Command::Audit(args) => audit::run(&client, args).await,
        Command::User(command) => user::run(&client, command).await,
        Command::Dashboard(args) => dashboard::run(&client, args).await,
        Command::Build(args) => build::run(&client, *args).await,
        Command::Builder(args) => builder::run(&client, args).await,
        Command::Image(images) => image::run(&client, images).await,
        Command::Images(target) => image::ls::run(&target.node.apply_to(&client), target.args).await,
        Command::Pull(target) => image::pull::run(&target.node.apply_to(&client), target.args).await,
        Command::Push(target) => image::push::run(&target.node.apply_to(&client), target.args).await,
        Command::Tag(target) => image::tag::run(&target.node.apply_to(&client), target.args).await,
        Command::Rmi(target) => image::rm::run(&target.node.apply_to(&client), target.args).await,
        Command::Login(args) => login::run(&client, args).await,
        Command::Logout(args) => logout::run(args),
        Command::Volume(volumes) => volume::run(&client, volumes).await,
        Command::Backup(command) => backup::run(&client, command).await,
        Command::Plugin(command) => Box::pin(plugin::run(&client, command)).await,
        Command::System(system) => system::run(&client, system).await,
        Command::Ps(args) => ps::run(&client, args).await,
        Command::Logs(args) => logs::run(&client, args).await,
        Command::Events(args) => events::run(&client, args).await,
        Command::Kill(args) => kill::run(&client, args).await,
        Command::Pause(args) => pause::set_paused(&client, args, true).await,
        Command::Unpause(args) => pause::set_paused(&client, args, false).await,
        Command::Top(args) => top::run(&client, args).await,
        Command::Stats(args) => stats::run(&client, args).await,
        Command::Cp(args) => Box::pin(cp::run(&client, args)).await,
        Command::Diff(args) => diff::run(&client, args).await,
        Command::Commit(args) => commit::run(&client, args).await,
        Command::Export(args) => export::run(&client, args).await,
        Command::Inspect(args) => inspect::run(&client, args).await,
        Command::Run(args) => Box::pin(run::run(&client, *args)).await,
        Command::Create(args) => Box::pin(run::create(&client, *args)).await,
        Command::Start(args) => Box::pin(container::start(&client, args)).await,
        Command::Stop(args) => container::stop(&client, args).await,
        Command::Restart(args) => container::restart(&client, args).await,
        Command::Rename(args) => container::rename(&client, args).await,
        Command::Rm(args) => container::rm(&client, args).await,
        Command::Wait(args) => container::wait(&client, args).await,
        Command::Update(args) => container::update(&client, args).await,
        Command::Port(args) => container::port(&client, args).await,
        Command::PortForward(args) => port_forward::run(&client, args).await,
        Command::Attach(args) => attach::run(&client, args).await,
        Command::Exec(args) => exec::run(&client, args).await,
        Command::Info(target) => info::run(&target.node.apply_to(&client), target.args).await,
        Command::Version(args) => version::run(&client, args).await,
        Command::Completion(args) => completion::run(&args),
        #[cfg(unix)]
        Command::DialStdio => crate::connect::ssh::dial_stdio().await,
        Command::GenerateMan(args) => generate_man::run(&args),
    }
}
