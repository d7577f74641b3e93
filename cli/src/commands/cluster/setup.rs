//! `shoal cluster setup`: checks servers, installs Shoal, forms a cluster and saves its context.
//!
//! Each step looks at the servers' state and does only what is missing, so repeating the command resumes it.

mod addresses;
mod backups;
mod checks;
mod finish;

use super::{
    Client, PoolArgs, RoleArg, address_pools, format_pools,
    join_token::{manager_address, one_use_token},
    servers::{Package, Server, all_of},
    update::fetch_cluster,
};
use crate::{
    commands::{backup::location::LocationArgs, node::list_nodes},
    connect::{Connection, Host, ssh::Destination},
    context::{Context, Learned, add_missing, context_path},
    failure::usage,
    output::{note_line, one_line, print},
    response::rpc_error,
    view::node::Summary,
};
use addresses::Addresses;
use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use shoal_api::v1;
use shoal_core::model::{Role, StoreLocation, host_of};
use std::{net::IpAddr, path::PathBuf, time::Duration};

/// The smallest number of managers that survives the loss of one.
const MANAGERS: usize = 3;
const DEFAULT_PORT: u16 = 2377;

/// How long a manager may take to announce its new address, and how often it is asked.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SetupArgs {
    /// Name of the cluster and of its context
    name: String,
    /// Servers to log in to, as root or as a user of sudo
    #[arg(required = true, value_name = "[USER@]HOST[:PORT]")]
    servers: Vec<Destination>,
    /// The .deb or tarball to install (default: this client's installation)
    #[arg(long, value_name = "FILE")]
    package: Option<PathBuf>,
    /// Check the servers and show the plan, but change nothing
    #[arg(long)]
    plan: bool,
    /// Subnet in which the servers reach each other (default: found by probing)
    #[arg(long, value_name = "CIDR")]
    subnet: Option<ipnet::IpNet>,
    /// Create this floating address, a free one in the servers' subnet, for your sites' DNS records
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// TCP port of the control plane; choose another beside Docker Swarm
    #[arg(long, default_value_t = DEFAULT_PORT, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// Order certificates from this ACME server and accept its terms: letsencrypt, letsencrypt-staging or a URL
    #[arg(long, value_name = "SERVER")]
    acme: Option<String>,
    /// Additional root certificates for the connection to the ACME server
    #[arg(long, value_name = "FILE", requires = "acme")]
    acme_root: Option<String>,
    /// Contact address of the ACME account
    #[arg(long, value_name = "ADDRESS", requires = "acme")]
    acme_email: Option<String>,
    /// Serve the dashboard over HTTPS at this DNS name
    #[arg(long, value_name = "NAME")]
    dashboard_host: Option<String>,
    /// Node heartbeat period; raise it for slow or distant servers (1s in a new cluster)
    #[arg(long, value_name = "DURATION", value_parser = crate::units::parse_duration)]
    dispatcher_heartbeat: Option<Duration>,
    /// Back up the cluster, and the data that `shoal up` deploys, daily to s3://BUCKET/PREFIX or a shared folder
    #[arg(long, value_name = "URL")]
    backup: Option<String>,
    #[command(flatten)]
    pools: PoolArgs,
    #[command(flatten)]
    location: LocationArgs,
}

/// The cluster that the context leads to.
#[derive(Default)]
struct Existing {
    client: Option<Client>,
    id: String,
    nodes: Vec<Summary>,
}

/// What a run will do.
struct Plan<'a> {
    newcomers: Vec<Newcomer<'a>>,
    /// The member that gets another address.
    moved: Option<(&'a Server, String)>,
    /// The release for the servers that have none.
    package: Option<Package>,
}

/// A server that will join.
struct Newcomer<'a> {
    server: &'a Server,
    address: String,
    role: RoleArg,
    port: u16,
}

impl Newcomer<'_> {
    /// Returns an empty address for the daemon's own setting.
    fn listen_address(&self) -> String {
        match self.port {
            DEFAULT_PORT => String::new(),
            port if self.address.contains(':') => format!("[::]:{port}"),
            port => format!("0.0.0.0:{port}"),
        }
    }

    fn describe(&self) -> String {
        let step = if self.server.fact("version").is_empty() {
            "install Shoal"
        } else {
            "keep the installed Shoal"
        };
        let at = if self.address.is_empty() { "" } else { " at " };
        format!(
            "{}: {step}, and add the {} {}{at}{}\n",
            self.server.destination,
            self.role.name(),
            one_line(self.server.fact("name")),
            self.address
        )
    }
}

pub(crate) async fn run(args: SetupArgs) -> Result<()> {
    let location = match &args.backup {
        Some(url) => Some(args.location.location(url)?),
        None if args.location == LocationArgs::default() => None,
        None => return Err(usage("the flags of a bucket need --backup")),
    };
    let has_context = context_path(&args.name)?.exists();
    let servers = Server::open_all(&args.servers).await?;
    let existing = if has_context {
        Existing::find(&args.name, &args.pools).await?
    } else {
        Existing::default()
    };
    let Plan {
        newcomers,
        moved,
        package,
    } = plan(&args, &servers, &existing).await?;
    if args.plan {
        return Ok(());
    }
    install(&servers, package, location.as_ref()).await?;
    let mut newcomers = newcomers.iter();
    let client = match existing.client {
        Some(client) => client,
        None => {
            create(
                &args.name,
                &args.pools,
                newcomers
                    .next()
                    .context("no server is left to create the cluster")?,
            )
            .await?
        }
    };
    if let Some((server, address)) = moved {
        change_address(&client, server, &address).await?;
    }
    configure(&client, &args).await?;
    if let Some(location) = location {
        backups::create_store(&client, &args.name, location)
            .await
            .context("cannot use the store for backups")?;
    }
    for it in newcomers {
        join(&client, it)
            .await
            .with_context(|| format!("{} has not joined", it.server.destination))?;
    }
    record_roles(&client, &args.name, &servers).await?;
    finish::run(&client, &args, &servers).await
}

fn bare(servers: &[Server]) -> Vec<&Server> {
    servers
        .iter()
        .filter(|server| server.fact("version").is_empty())
        .collect()
}

async fn install(servers: &[Server], package: Option<Package>, store: Option<&StoreLocation>) -> Result<()> {
    let bare = bare(servers);
    if let Some(package) = package {
        let version = package.stage(&bare).await?;
        all_of(join_all(bare.iter().map(|server| backups::probe(server, store))).await)?;
        note_line(&format!("Installing Shoal {version}"));
    }
    // The daemon looks for AppArmor's parser when it starts.
    join_all(servers.iter().map(Server::install_tools)).await;
    all_of(join_all(bare.iter().map(|server| server.install(&["staged"]))).await)?;
    all_of(join_all(servers.iter().map(Server::grant_socket)).await).map(drop)
}

impl Existing {
    async fn find(name: &str, wanted: &PoolArgs) -> Result<Self> {
        let mut client = Client::default();
        client.host.context = Some(name.to_owned());
        let unusable = || {
            format!(
                "the context {name} exists, but its cluster does not respond (`shoal context rm {name}` forgets it)"
            )
        };
        let connection = client.connect().await.with_context(unusable)?;
        let status = connection.bootstrap().status(v1::StatusRequest {}).await;
        if status.is_ok_and(|it| it.get_ref().cluster_id.is_empty() && !it.get_ref().locked) {
            return Ok(Self::default());
        }
        let cluster = fetch_cluster(&connection).await.with_context(unusable)?;
        let pools = address_pools(&cluster.spec.unwrap_or_default())?;
        ensure!(
            wanted.matches(&pools),
            "the address pools of {name} cannot change: they are {}",
            format_pools(&pools)
        );
        Ok(Self {
            id: cluster.id,
            nodes: list_nodes(&connection).await?,
            client: Some(Client::over(connection)),
        })
    }
}

/// Checks the servers, and prints what happens to each.
async fn plan<'a>(args: &SetupArgs, servers: &'a [Server], existing: &Existing) -> Result<Plan<'a>> {
    let (new, members): (Vec<_>, Vec<_>) = servers.iter().partition(|it| it.fact("cluster").is_empty());
    let names = Vec::from_iter(
        existing
            .nodes
            .iter()
            .map(Summary::hostname)
            .chain(new.iter().map(|it| it.fact("name"))),
    );
    let port = args.port.to_string();
    let ports: &[&str] = if args.acme.is_some() || args.dashboard_host.is_some() {
        &[&port, "80", "443"]
    } else {
        &[&port]
    };
    all_of(
        servers
            .iter()
            .map(|it| checks::check(it, &existing.id, &names, ports)),
    )?;
    let package = check_inputs(args, servers)?;
    let Addresses {
        new: addresses,
        moved,
    } = addresses::find(args, servers, existing).await?;
    let vacant = if names.len() < MANAGERS { 1 } else { MANAGERS }
        .saturating_sub(existing.nodes.iter().filter(|it| is_manager(it)).count());
    for server in members {
        let change = moved
            .as_ref()
            .map(|(_, address)| format!("; the new servers need it to move to {address}"));
        print(&format!(
            "{}: a member already, and keeps its release{}\n",
            server.destination,
            change.unwrap_or_default()
        ))?;
    }
    let newcomers = new
        .into_iter()
        .zip(addresses)
        .enumerate()
        .map(|(index, (server, address))| {
            let role = if index < vacant {
                RoleArg::Manager
            } else {
                RoleArg::Worker
            };
            let it = Newcomer {
                server,
                address,
                role,
                port: args.port,
            };
            print(&it.describe()).map(|()| it)
        });
    Ok(Plan {
        newcomers: newcomers.collect::<Result<_>>()?,
        moved,
        package,
    })
}

/// Checks the flags that later steps use. Returns the package, if a server needs one.
fn check_inputs(args: &SetupArgs, servers: &[Server]) -> Result<Option<Package>> {
    if let Some(address) = args.address {
        checks::check_floating(address, servers)?;
    }
    if let Some(path) = &args.acme_root {
        std::fs::File::open(path).with_context(|| format!("cannot read {path}"))?;
    }
    let bare = bare(servers);
    if bare.is_empty() {
        return Ok(None);
    }
    let package = Package::read(args.package.as_deref())?;
    all_of(bare.iter().map(|server| package.check(server)))?;
    Ok(Some(package))
}

fn is_manager(node: &Summary) -> bool {
    node.node.spec.role == Role::Manager
}

async fn connect(server: &Server) -> Result<Connection> {
    Connection::open(&Host::Ssh {
        destinations: vec![server.destination.clone()],
        context: None,
    })
    .await
}

async fn create(name: &str, pools: &PoolArgs, first: &Newcomer<'_>) -> Result<Client> {
    let connection = connect(first.server).await?;
    let place = &first.server.destination;
    // Saved first, because it is how a repeated command recognises this cluster as its own.
    let context = Context {
        host: format!("ssh://{place}"),
        ..Context::default()
    };
    if Context::read(name).ok().as_ref() != Some(&context) {
        context.save(name)?;
    }
    let request = v1::InitRequest {
        name: name.to_owned(),
        advertise_address: first.address.clone(),
        listen_address: first.listen_address(),
        availability: v1::Availability::Active.into(),
        default_addr_pools: pools.v4(),
        default_addr_pool_mask_length: pools.default_addr_pool_mask_length.unwrap_or(0),
        default_addr_pool_v6: pools.v6(),
        ..v1::InitRequest::default()
    };
    connection
        .bootstrap()
        .init(request)
        .await
        .map_err(rpc_error)
        .with_context(|| place.to_string())?;
    note_line(&format!("{place} has created the cluster"));
    Ok(Client::over(connection))
}

async fn configure(client: &Client, args: &SetupArgs) -> Result<()> {
    let stored = fetch_cluster(&client.connect().await?)
        .await?
        .spec
        .unwrap_or_default();
    // A context's name may begin or end with a character that a cluster's may not.
    let name = args
        .name
        .trim_matches(|letter: char| !letter.is_ascii_alphanumeric());
    let name = Some(format!("{name:.63}"))
        .filter(|name| stored.name == "default" && name.ends_with(char::is_alphanumeric));
    // The other ACME flags require --acme.
    if name.is_none()
        && args.acme.is_none()
        && args.dashboard_host.is_none()
        && args.dispatcher_heartbeat.is_none()
    {
        return Ok(());
    }
    let mut update = super::update::UpdateArgs::default();
    update.name = name;
    update.routing.acme.clone_from(&args.acme);
    update.routing.acme_root = args.acme_root.as_ref().map(Into::into);
    update.routing.acme_email.clone_from(&args.acme_email);
    update.dashboard_host.clone_from(&args.dashboard_host);
    let heartbeat = args
        .dispatcher_heartbeat
        .map(|period| u64::try_from(period.as_nanos()));
    update.settings.dispatcher_heartbeat = heartbeat.transpose().context("--dispatcher-heartbeat")?;
    Box::pin(super::update::run(client, update)).await
}

async fn join(client: &Client, it: &Newcomer<'_>) -> Result<()> {
    let manager = client.connect().await?;
    let request = v1::JoinClusterRequest {
        token: one_use_token(&manager, it.role).await?,
        managers: vec![manager_address(&manager).await?],
        advertise_address: it.address.clone(),
        listen_address: it.listen_address(),
        availability: v1::Availability::Active.into(),
        ..v1::JoinClusterRequest::default()
    };
    connect(it.server)
        .await?
        .bootstrap()
        .join(request)
        .await
        .map_err(rpc_error)?;
    note_line(&format!("{} has joined", it.server.destination));
    Ok(())
}

/// Avoids two managers, of which neither could fail, and stores the servers with the context.
async fn record_roles(client: &Client, name: &str, servers: &[Server]) -> Result<()> {
    let (mut managers, workers): (Vec<_>, Vec<_>) = list_nodes(&client.connect().await?)
        .await?
        .into_iter()
        .partition(is_manager);
    if let Some(worker) = workers
        .into_iter()
        .find(|it| managers.len() == MANAGERS - 1 && it.node.is_active())
    {
        let nodes = vec![worker.hostname().to_owned()];
        crate::commands::node::set_role(client, nodes, RoleArg::Manager, false).await?;
        managers.push(worker);
    }
    let is_ssh = Context::read(name)?.host.starts_with("ssh://");
    let manages = |server: &&Server| is_ssh && managers.iter().any(|it| it.hostname() == server.fact("name"));
    for (list, added) in [
        (Learned::Servers, Vec::from_iter(servers)),
        (Learned::Managers, servers.iter().filter(manages).collect()),
    ] {
        let mut all = list.read(name);
        add_missing(&mut all, added.iter().map(|it| it.destination.to_string()));
        list.save(name, &all)?;
    }
    Ok(())
}

/// Gives the cluster's only node another address.
async fn change_address(client: &Client, server: &Server, address: &str) -> Result<()> {
    let manager = client.connect().await?;
    let old = manager_address(&manager).await?;
    let loopback = if old.starts_with('[') {
        "[::1]"
    } else {
        "127.0.0.1"
    };
    let request = v1::JoinClusterRequest {
        managers: vec![format!(
            "{loopback}:{}",
            old.rsplit(':').next().unwrap_or_default()
        )],
        advertise_address: address.to_owned(),
        reconnect: true,
        ..v1::JoinClusterRequest::default()
    };
    connect(server)
        .await?
        .bootstrap()
        .join(request)
        .await
        .map_err(rpc_error)?;
    let announced = async {
        while !manager_address(&manager)
            .await
            .is_ok_and(|now| host_of(&now) == address)
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let late = || format!("{} has not taken the address {address}", server.destination);
    tokio::time::timeout(MOVE_TIMEOUT, announced)
        .await
        .with_context(late)
}
