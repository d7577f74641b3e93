//! The client against CAs on the loopback device that answer wrongly in every way that is checked.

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

/// CFSSL's answer to the request, with a change to the certificate.
fn answer(root: &Root, request: &ExternalRequest, change: impl FnOnce(&mut CertificateParams)) -> String {
    let mut params = CertificateParams::new(request.dns_names.clone()).unwrap();
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, &request.common_name);
    name.push(DnType::OrganizationName, &request.organization);
    name.push(DnType::OrganizationalUnitName, &request.units[0]);
    // rcgen keeps one value for each type, so the second unit is given by its number.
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

/// A CA that answers one request with this body.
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
async fn wrong_answers_of_an_external_ca_are_named() {
    let (root, other_root) = (root(), root());
    let ((asked, _), (other_key, _)) = (request(Role::Manager), request(Role::Manager));
    let changed = |change: fn(&mut CertificateParams)| answer(&root, &asked, change);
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
            answer(&other_root, &asked, |_| {}),
            "not signed by the cluster's root",
        ),
        (answer(&root, &other_key, |_| {}), "not for the key"),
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
        (" ".repeat(MAX_ANSWER_BYTES + 1), "more than 64 KiB"),
    ] {
        let cas = [serve(body).await];
        let error = sign(&cas, &root.pem(), None, &asked)
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected) && error.contains(&cas[0].url), "{error}");
    }
}

#[tokio::test]
async fn the_next_external_ca_signs_when_one_fails() {
    let root = root();
    let (asked, identity) = request(Role::Worker);
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut cas = vec![ExternalCa {
        url: format!("http://{}", silent.local_addr().unwrap()),
        certificate: String::new(),
    }];
    cas.push(serve("{}".to_owned()).await);
    cas.push(serve(answer(&root, &asked, |_| {})).await);
    let certificate = sign(&cas, &root.pem(), None, &asked).await.unwrap();
    assert_eq!(Identity::from_pem(&certificate).unwrap(), identity);
    // The CA backdated it by decades; renewal counts from the request.
    let issued = Validity::from_pem(&certificate).unwrap().issued();
    assert_eq!(
        format!("shoal-issued-{}", issued.0 / 1_000_000_000),
        asked.units[1]
    );
}
