//! Tests the client against loopback CAs that return every kind of invalid response that it checks for.

use super::*;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, CertifiedIssuer, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, SanType, date_time_ymd,
};
use shoal_api::identity::{Identity, NewKey, Validity};
use shoal_core::model::{ClusterId, IdGen, NodeId, Role};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

type Root = CertifiedIssuer<'static, KeyPair>;

fn root() -> Root {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn request(role: Role) -> (ExternalRequest, Identity) {
    let mut ids = IdGen::from_number(1);
    let identity = Identity::node(ClusterId::mint(&mut ids), NodeId::mint(&mut ids), role);
    let csr = NewKey::generate().unwrap().csr_pem;
    (
        ExternalRequest::new(&csr, &identity, wall_now()).unwrap(),
        identity,
    )
}

/// Returns CFSSL's response to the request, with `change` applied to the certificate.
fn ca_response(
    root: &Root,
    request: &ExternalRequest,
    change: impl FnOnce(&mut CertificateParams),
) -> String {
    let mut params = CertificateParams::new(request.dns_names.clone()).unwrap();
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, &request.common_name);
    name.push(DnType::OrganizationName, &request.organization);
    name.push(DnType::OrganizationalUnitName, &request.units[0]);
    // rcgen keeps one value per type, so the second unit is specified by OID.
    name.push(DnType::CustomDnType(vec![2, 5, 4, 11]), &request.units[1]);
    params.distinguished_name = name;
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ClientAuth,
        ExtendedKeyUsagePurpose::ServerAuth,
    ];
    change(&mut params);
    let key = CertificateSigningRequestParams::from_pem(&request.csr_pem).unwrap();
    let certificate = params.signed_by(&key.public_key, root).unwrap().pem();
    json!({"success": true, "result": {"certificate": certificate}, "errors": []}).to_string()
}

/// Starts a CA that responds to one request with `body`.
async fn serve(body: String) -> ExternalCa {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut received = Vec::new();
        while !received.ends_with(b"}") {
            assert_ne!(stream.read_buf(&mut received).await.unwrap(), 0);
        }
        assert!(received.starts_with(b"POST /api/v1/cfssl/sign "));
        let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        drop(stream.write_all(response.as_bytes()).await);
        drop(stream.read_to_end(&mut received).await);
    });
    ExternalCa {
        url,
        certificate: String::new(),
    }
}

#[tokio::test]
async fn reports_invalid_ca_responses() {
    let other_root = root();
    let root = root();
    let (sign_request, _) = request(Role::Manager);
    let (other_key, _) = request(Role::Manager);
    let changed = |change: fn(&mut CertificateParams)| ca_response(&root, &sign_request, change);
    let uri = |params: &mut CertificateParams| {
        let uri = SanType::URI("shoal:role:admin".try_into().unwrap());
        params.subject_alt_names.push(uri);
    };
    let role = |params: &mut CertificateParams| {
        let name = &mut params.distinguished_name;
        name.push(DnType::OrganizationalUnitName, "shoal-role-admin");
    };
    let refusal =
        json!({"success": false, "errors": [{"code": 400, "message": "authentication\n required"}]});
    for (body, expected) in [
        (
            ca_response(&other_root, &sign_request, |_| {}),
            "not signed by the cluster's root",
        ),
        (ca_response(&root, &other_key, |_| {}), "not for the key"),
        (changed(uri), "expected the names"),
        (changed(role), "expected the names"),
        (changed(|p| p.subject_alt_names.clear()), "expected the names"),
        (changed(|p| p.extended_key_usages.truncate(1)), "\"server auth\""),
        (
            changed(|p| drop(p.extended_key_usages.remove(0))),
            "\"client auth\"",
        ),
        (
            changed(|p| p.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)),
            "a CA's certificate",
        ),
        (
            changed(|p| p.not_after = date_time_ymd(2001, 1, 1)),
            "at least 30 minutes",
        ),
        (
            changed(|p| p.not_before = date_time_ymd(2200, 1, 1)),
            "not valid yet",
        ),
        (refusal.to_string(), "refused: authentication required"),
        ("<html>".to_owned(), "status 200 and no certificate"),
        (" ".repeat(MAX_RESPONSE_BYTES + 1), "more than 64 KiB"),
    ] {
        let cas = [serve(body).await];
        let error = sign(&cas, &root.pem(), None, &sign_request)
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected) && error.contains(&cas[0].url), "{error}");
    }
}

#[tokio::test]
async fn falls_back_to_next_ca() {
    let root = root();
    let (sign_request, identity) = request(Role::Worker);
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut cas = vec![ExternalCa {
        url: format!("http://{}", silent.local_addr().unwrap()),
        certificate: String::new(),
    }];
    cas.push(serve("{}".to_owned()).await);
    cas.push(serve(ca_response(&root, &sign_request, |_| {})).await);
    let certificate = sign(&cas, &root.pem(), None, &sign_request).await.unwrap();
    assert_eq!(Identity::from_pem(&certificate).unwrap(), identity);
    // The certificate's start date is decades ago. Its issue time, from which renewal is scheduled, must be
    // the time of the request instead.
    let issued = Validity::from_pem(&certificate).unwrap().issued();
    assert_eq!(
        format!("shoal-issued-{}", issued.0 / 1_000_000_000),
        sign_request.units[1]
    );
}
