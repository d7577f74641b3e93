//! `shoal context renew`: gets a certificate for a context's key from the cluster's new root CA.
//!
//! The user names that root, because anyone with the old root's key could pose as a manager.

use crate::{
    complete::{Names, names},
    connect::{Host, HostArgs, TlsFiles},
    context::{Context, Pem},
    output::print,
    response::rpc_error,
};
use anyhow::{Context as _, Result, bail, ensure};
use shoal_api::{
    call::Managers,
    identity::{Identity, JoinToken, NewKey, Principal, parse_fingerprint, root_digest},
    v1::{self, ca_client::CaClient},
};

const PEM_END: &str = "-----END CERTIFICATE-----\n";

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RenewArgs {
    /// Context name
    #[arg(add = names(Names::Contexts))]
    name: String,
    /// Fingerprint of the new root, from `shoal cluster ca --fingerprint`
    #[arg(long, value_name = "SHA256", value_parser = parse_fingerprint)]
    root: [u8; 32],
}

pub(super) async fn run(args: &RenewArgs) -> Result<()> {
    renew(&args.name, args.root).await?;
    print(&format!("{}\n", args.name))
}

pub(crate) async fn renew(context: &str, root: [u8; 32]) -> Result<()> {
    let mut host = HostArgs::default();
    host.context = Some(context.to_owned());
    let Host::Tcp {
        addresses,
        files: TlsFiles {
            cert: Some(cert),
            key: Some(key),
            ..
        },
        ..
    } = host.resolve()?
    else {
        bail!("context {context} has no certificate, so it needs no renewal");
    };
    let Identity {
        cluster,
        party: Principal::Admin { name, .. },
    } = Identity::from_pem(&cert.read()?)?
    else {
        bail!("expected a user's certificate in context {context}, found a node's");
    };
    let connection = Managers::joining(addresses, &JoinToken::pinning(root))?
        .connect()
        .await
        .context("cannot reach a manager that has this root")?;
    let request = v1::IssueAdminRequest {
        csr: NewKey::from_existing(&key.read()?)?.csr_pem,
        name,
    };
    let issued = CaClient::new(connection.channel)
        .readmit_user(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    // During a rotation, the old root follows the one that signs.
    let signer = issued
        .root_certificate
        .split_inclusive(PEM_END)
        .next()
        .unwrap_or_default();
    ensure!(
        issued.cluster_id == cluster.as_str() && root_digest(signer)? == root,
        "this is not the current root of the context's cluster"
    );
    let renewed = Context {
        ca: Some(Pem::Text(signer.to_owned())),
        cert: Some(Pem::Text(issued.certificate)),
        ..Context::read(context)?
    };
    renewed.replace(context)
}
