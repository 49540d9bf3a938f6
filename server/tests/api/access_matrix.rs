//! Checks the method access table against real servers: every declared method is called by every
//! kind of caller, on both ports, and the result must match the table. The test prints the whole
//! matrix.

use std::{collections::BTreeMap, fmt::Write, time::Duration};

use boss_base::{
    clock::{Clock, SystemClock},
    jwt::SigningKey,
    pki::{self, CertificateAuthority},
    tls,
};
use boss_proto::{
    peer::v1::{
        Credential, ForwardedWrite, credential::Proof, forward_client::ForwardClient,
        forwarded_outcome::Result as Forwarded,
    },
    v1::{
        ApplyRequest, AttachRequest, AttachStart, CopyRequest, CopyStart, CreateRequest,
        DeleteCollectionRequest, DeleteRequest, ExecRequest, ExecStart, GetRequest,
        ImportImagesRequest, ImportImagesStart, ListRequest, LogsRequest, PatchRequest,
        PortForwardRequest, PortForwardStart, RevokeCertificatesRequest, RevokeRequest,
        UpdateRequest, WatchRequest, attach_request, certificates_client::CertificatesClient,
        copy_request, exec_request, import_images_request, port_forward_request, revoke_request,
        tokens_client::TokensClient,
    },
};
use boss_server_api::permissions::{Access, required_access};
use bytes::Bytes;
use prost::Message;
use serde_json::json;
use tonic::{Code, Request, transport::Channel};

use crate::{raw::*, support::*};

/// The access decision that a caller observes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Decision {
    /// The caller could not be authenticated.
    Unauthenticated,
    /// The caller is authenticated but not authorized.
    Denied,
    /// The method does not exist for this caller.
    NoMethod,
    /// The request passed the access check, whether it then succeeded or was rejected for its
    /// contents.
    Allowed,
    /// The connection failed.
    Closed,
}

impl Decision {
    fn label(self) -> &'static str {
        match self {
            Self::Unauthenticated => "unauth",
            Self::Denied => "denied",
            Self::NoMethod => "none",
            Self::Allowed => "allowed",
            Self::Closed => "closed",
        }
    }
}

/// A request without a response for this long has passed the access check, as a watch or session
/// does.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

async fn probe(channel: &Channel, method: &str, token: Option<&str>) -> Decision {
    let mut request = Request::new(request_for(method));
    if let Some(token) = token {
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    }
    let status =
        match tokio::time::timeout(RESPONSE_TIMEOUT, raw(channel.clone(), method, request)).await {
            Err(_) | Ok(Ok(())) => return Decision::Allowed,
            Ok(Err(status)) => status,
        };
    // The server's own errors carry error details; transport failures do not.
    let is_server_error = status.metadata().get_bin("boss-error-bin").is_some();
    match status.code() {
        Code::Unauthenticated => Decision::Unauthenticated,
        Code::PermissionDenied => Decision::Denied,
        // A method that itself returns `Unimplemented` has passed the access check.
        Code::Unimplemented
            if !is_server_error || status.message().starts_with("unknown method") =>
        {
            Decision::NoMethod
        }
        Code::Unavailable | Code::Unknown | Code::Cancelled if !is_server_error => Decision::Closed,
        _ => Decision::Allowed,
    }
}

/// Returns a meaningful request if the required permission depends on it, and otherwise an empty
/// one.
fn request_for(method: &str) -> Bytes {
    let account = || object("kind: ServiceAccount\nmetadata: {name: thing, namespace: default}");
    let account_key = || Some(key("ServiceAccount", "default", "thing"));
    let encoded = match method.rsplit('/').next().unwrap_or_default() {
        "Import" => {
            let start = import_images_request::Body::Start(ImportImagesStart::default());
            ImportImagesRequest { body: Some(start) }.encode_to_vec()
        }
        "Operate" => {
            let start = boss_proto::v1::file_request::Body::Start(Default::default());
            boss_proto::v1::FileRequest { body: Some(start) }.encode_to_vec()
        }
        _ if !["/boss.v1.Registry/", "/boss.v1.Pods/"]
            .iter()
            .any(|service| method.starts_with(service)) =>
        {
            Vec::new()
        }
        "Create" => CreateRequest { object: Some(account()), ..Default::default() }.encode_to_vec(),
        "Update" => UpdateRequest { object: Some(account()), ..Default::default() }.encode_to_vec(),
        "UpdateStatus" => {
            let pod = object("kind: Pod\nmetadata: {name: thing, namespace: default}");
            UpdateRequest { object: Some(pod), ..Default::default() }.encode_to_vec()
        }
        "Get" => GetRequest { key: account_key(), ..Default::default() }.encode_to_vec(),
        "List" => {
            ListRequest { kind: "ServiceAccount".into(), ..Default::default() }.encode_to_vec()
        }
        "Watch" => {
            WatchRequest { kind: "ServiceAccount".into(), ..Default::default() }.encode_to_vec()
        }
        "Patch" => {
            let patch = "{\"metadata\":{\"labels\":{\"a\":\"b\"}}}".to_owned();
            PatchRequest { key: account_key(), merge_patch: patch.into(), ..Default::default() }
                .encode_to_vec()
        }
        "Apply" => {
            let manifest = "{\"apiVersion\":\"boss.dev/v1\",\"kind\":\"ServiceAccount\",\
                            \"metadata\":{\"name\":\"thing\",\"namespace\":\"default\"}}";
            ApplyRequest {
                manifest: manifest.into(),
                field_manager: "test".into(),
                ..Default::default()
            }
            .encode_to_vec()
        }
        "Delete" => DeleteRequest { key: account_key(), ..Default::default() }.encode_to_vec(),
        "DeleteCollection" => DeleteCollectionRequest {
            kind: "ServiceAccount".into(),
            namespace: "default".into(),
            ..Default::default()
        }
        .encode_to_vec(),
        "Logs" => {
            LogsRequest { namespace: "default".into(), name: "thing".into(), ..Default::default() }
                .encode_to_vec()
        }
        "Copy" => {
            let namespace = "default".to_owned();
            let name = "thing".to_owned();
            let start =
                CopyStart { namespace, name, path: "/file".to_owned(), ..Default::default() };
            CopyRequest { body: Some(copy_request::Body::Start(start)) }.encode_to_vec()
        }
        "PortForward" => {
            let namespace = "default".to_owned();
            let name = "thing".to_owned();
            let start = PortForwardStart { namespace, name, port: 80, udp_port: 0 };
            PortForwardRequest { body: Some(port_forward_request::Body::Start(start)) }
                .encode_to_vec()
        }
        "ReverseForward" => boss_proto::v1::ReverseForwardRequest {
            namespace: "default".to_owned(),
            name: "thing".to_owned(),
            port: 80,
            id: "0123456789abcdef".to_owned(),
            ..Default::default()
        }
        .encode_to_vec(),
        "Attach" => {
            let namespace = "default".to_owned();
            let name = "thing".to_owned();
            let start = AttachStart { namespace, name, ..Default::default() };
            AttachRequest { body: Some(attach_request::Body::Start(start)) }.encode_to_vec()
        }
        "Exec" => {
            let command = vec!["true".into()];
            let start = ExecStart {
                namespace: "default".into(),
                name: "thing".into(),
                command,
                ..Default::default()
            };
            ExecRequest { body: Some(exec_request::Body::Start(start)) }.encode_to_vec()
        }
        _ => Vec::new(),
    };
    encoded.into()
}

/// Returns the acceptable decisions for a caller of a method on the client port.
fn expected_decisions(access: Access, caller: &str) -> &'static [Decision] {
    use Decision::{Allowed, Closed, Denied, NoMethod, Unauthenticated};
    match (access, caller) {
        (_, "foreign" | "exp-cert") => &[Closed],
        (Access::Open, _) => &[Allowed],
        // The request has no secret, so it is rejected either as invalid or as forbidden.
        (Access::Secret, _) => &[Allowed, Denied],
        (_, "anon" | "expired" | "revoked" | "rev-cert") => &[Unauthenticated],
        (Access::Server, _) => &[NoMethod],
        (Access::Agent, "node") => &[Allowed],
        (Access::Agent, _) => &[Denied],
        (Access::UserCertificate, "holder") => &[Allowed],
        (Access::UserCertificate, _) => &[Denied],
        (_, "server") => &[Denied],
        // Some of these methods need further permissions, depending on the request.
        (Access::Authenticated, _) => &[Allowed, Denied],
        (Access::Permission { .. } | Access::Path(_), "admin") => &[Allowed],
        // An agent has some permissions, which are tested elsewhere.
        (Access::Permission { .. }, "node") => &[Allowed, Denied],
        (Access::Permission { .. } | Access::Path(_), _) => &[Denied],
    }
}

/// An administrator's credentials that were valid and have been revoked.
struct RevokedCredentials {
    token: String,
    certificate: Channel,
}

async fn revoked_credentials(cluster: &Cluster, admin: &str) -> RevokedCredentials {
    let now = SystemClock.unix_seconds();
    let claims = json!({
        "iss": "boss", "aud": CLUSTER, "sub": "user:gone", "jti": "gone-1", "iat": now, "nbf": now, "exp": now + 3_600,
        "name": "gone", "groups": ["system:admins"],
    });
    let token = cluster.signing_key.sign(&claims).unwrap();
    let credential = issue(&cluster.ca, "user", "gone", &["system:admins"]);
    let der = pki::certificate_der(std::str::from_utf8(&credential.0).unwrap()).unwrap();
    let serial = tls::PeerCertificate::from_der(&der.into()).unwrap().serial;
    let certificate = cluster.dial_as(cluster.api(0), Some(credential));
    let method = "/boss.v1.Auth/WhoAmI";
    assert_eq!(
        probe(&certificate, method, None).await,
        Decision::Allowed,
        "the certificate is valid before it is revoked"
    );
    assert_eq!(probe(&cluster.channel(0, None), method, Some(&token)).await, Decision::Allowed);
    let channel = cluster.channel(0, None);
    let target = Some(revoke_request::Target::TokenId("gone-1".to_owned()));
    let mut tokens =
        TokensClient::with_interceptor(channel.clone(), Bearer::new(Some(admin.to_owned())));
    tokens.revoke(RevokeRequest { target, ..Default::default() }).await.unwrap();
    let mut certificates =
        CertificatesClient::with_interceptor(channel, Bearer::new(Some(admin.to_owned())));
    let revoked = certificates
        .revoke(RevokeCertificatesRequest { serial: serial.clone(), ..Default::default() })
        .await;
    assert_eq!(revoked.unwrap().into_inner().serials, [serial]);
    RevokedCredentials { token, certificate }
}

/// Whether calling the method as an administrator would disturb the test cluster.
fn is_disruptive(method: &str) -> bool {
    method.ends_with("/TransferLeader") || method.ends_with("/Compact")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_method_enforces_its_entry_in_the_access_table() {
    let cluster = Cluster::start(1).await;
    let now = SystemClock.unix_seconds();
    let expired = json!({
        "iss": "boss", "aud": CLUSTER, "sub": "user:admin", "jti": "old", "iat": now - 7_200, "nbf": now - 7_200,
        "exp": now - 3_600, "name": "admin", "groups": ["system:admins"],
    });
    let expired = cluster.signing_key.sign(&expired).unwrap();
    let tenant = cluster.token("ann", &[]);
    let admin = cluster.token("admin", &["system:admins"]);
    let foreign = CertificateAuthority::generate(CLUSTER).unwrap();
    let anonymous = cluster.channel(0, None);
    let node = cluster.channel(0, Some((&cluster.ca, "node", "n1", &[])));
    let holder = cluster.channel(0, Some((&cluster.ca, "user", "bob", &[])));
    let stranger = cluster.channel(0, Some((&foreign, "user", "admin", &["system:admins"])));
    let expired_certificate = cluster.dial_as(
        cluster.api(0),
        Some(issue_expired(&cluster.ca, "user", "admin", &["system:admins"])),
    );
    let revoked = revoked_credentials(&cluster, &admin).await;
    let server = cluster.channel(0, Some((&cluster.ca, "server", "1", &[])));
    let callers: [(&str, &Channel, Option<&str>); 11] = [
        ("anon", &anonymous, None),
        ("expired", &anonymous, Some(&expired)),
        ("exp-cert", &expired_certificate, None),
        ("revoked", &anonymous, Some(&revoked.token)),
        ("rev-cert", &revoked.certificate, None),
        ("tenant", &anonymous, Some(&tenant)),
        ("holder", &holder, None),
        ("node", &node, None),
        ("server", &server, None),
        ("foreign", &stranger, None),
        ("admin", &anonymous, Some(&admin)),
    ];
    let mut matrix: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    let mut mismatches = Vec::new();
    for method in declared_methods() {
        let (_, access) = required_access(&method).expect("every method is in the access table");
        for (caller, channel, token) in callers {
            if caller == "admin" && is_disruptive(&method) {
                matrix.entry(method.clone()).or_default().push("-");
                continue;
            }
            let decision = probe(channel, &method, token).await;
            matrix.entry(method.clone()).or_default().push(decision.label());
            // No image is assigned to this node.
            let needs_image = ["Resolve", "Read", "Index", "ReadRanges"]
                .iter()
                .any(|name| method.ends_with(&format!("Blobs/{name}")));
            let expected = match caller {
                "node" if needs_image => &[Decision::Denied][..],
                _ => expected_decisions(access, caller),
            };
            if !expected.contains(&decision) {
                mismatches.push(format!(
                    "{method} gives {caller} {decision:?}, but its access rule is {access:?}"
                ));
            }
        }
    }
    print_matrix("clients", &callers.map(|(caller, ..)| caller), &matrix);
    assert_eq!(mismatches, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_peer_port_accepts_only_members() {
    let cluster = Cluster::start(1).await;
    let peer = cluster.configs[0].listen.peer;
    let foreign = CertificateAuthority::generate(CLUSTER).unwrap();
    let dial = |ca, role, name| cluster.dial(peer, Some((ca, role, name, &[][..])));
    let channels = [
        ("anon", cluster.dial(peer, None)),
        ("node", dial(&cluster.ca, "node", "n1")),
        ("user", dial(&cluster.ca, "user", "admin")),
        ("foreign", dial(&foreign, "server", "1")),
        ("exp-cert", cluster.dial_as(peer, Some(issue_expired(&cluster.ca, "server", "1", &[])))),
        ("stranger", dial(&cluster.ca, "server", "9")),
        ("member", dial(&cluster.ca, "server", "1")),
    ];
    let mut matrix: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    let mut mismatches = Vec::new();
    for method in declared_methods() {
        let (_, access) = required_access(&method).expect("every method is in the access table");
        // The Raft service checks headers and membership itself, and has its own tests.
        let is_consensus = method.starts_with("/boss.raft.");
        for (caller, channel) in &channels {
            let decision = probe(channel, &method, None).await;
            matrix.entry(method.clone()).or_default().push(decision.label());
            let allowed: &[Decision] = match (*caller, access) {
                ("anon" | "foreign" | "exp-cert", _) => &[Decision::Closed],
                ("node" | "user", _) => &[Decision::Denied],
                (_, Access::Server) if is_consensus => &[Decision::Allowed, Decision::Denied],
                ("stranger", Access::Server) => &[Decision::Denied],
                (_, Access::Server) => &[Decision::Allowed],
                _ => &[Decision::NoMethod],
            };
            if !allowed.contains(&decision) {
                mismatches.push(format!(
                    "{method} gives {caller} {decision:?}, but its access rule is {access:?}"
                ));
            }
        }
    }
    print_matrix("servers", &channels.map(|(caller, _)| caller), &matrix);
    assert_eq!(mismatches, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_cannot_forward_as_another_and_only_the_leader_authenticates_the_caller() {
    let cluster = Cluster::start(3).await;
    // The token's key is unknown. A follower may simply not have applied it yet, so it cannot
    // reject the token.
    let now = SystemClock.unix_seconds();
    let claims = json!({"iss": "boss", "aud": CLUSTER, "sub": "user:ann", "jti": "a", "iat": now, "exp": now + 60});
    let token = SigningKey::generate().unwrap().sign(&claims).unwrap();
    let mut reasons = Vec::new();
    for config in &cluster.configs {
        let mut server = ForwardClient::new(
            cluster.dial(config.listen.peer, Some((&cluster.ca, "server", "1", &[]))),
        );
        let write_from = |from_server| ForwardedWrite {
            method: "/boss.v1.Certificates/Revoke".to_owned(),
            credential: Some(Credential { proof: Some(Proof::Token(token.clone())) }),
            from_server,
            ..ForwardedWrite::default()
        };
        for response in [server.cluster(write_from(2)).await, server.write(write_from(2)).await] {
            assert_eq!(error_info(&response.unwrap_err()).field, "fromServer");
        }
        let result = server.cluster(write_from(1)).await.unwrap().into_inner().result;
        let Some(Forwarded::Refusal(refusal)) = result else {
            panic!("a token with an unknown key must be rejected")
        };
        reasons.push(refusal.info.unwrap().reason);
    }
    assert!(reasons.iter().filter(|reason| *reason == "NOT_LEADER").count() >= 2, "{reasons:?}");
}

fn print_matrix(port: &str, callers: &[&str], matrix: &BTreeMap<String, Vec<&str>>) {
    let mut text = format!("\nthe port for {port}\n{:52}", "");
    for caller in callers {
        write!(text, "{caller:>9}").unwrap();
    }
    for (method, labels) in matrix {
        write!(text, "\n{method:52}").unwrap();
        for label in labels {
            write!(text, "{label:>9}").unwrap();
        }
    }
    std::io::Write::write_all(&mut std::io::stderr(), format!("{text}\n").as_bytes()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_near_miss_of_a_method_path_is_not_routed() {
    let cluster = Cluster::start(1).await;
    let channel = cluster.channel(0, None);
    let admin = cluster.token("admin", &["system:admins"]);
    for method in [
        "/boss.v1.Registry/get",
        "/boss.v1.Registry/Get/",
        "//boss.v1.Registry/Get",
        "/boss.v1.registry/Get",
    ] {
        let decision = probe(&channel, method, Some(&admin)).await;
        assert_eq!(decision, Decision::NoMethod, "{method}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_edit_role_can_read_the_cluster_status_but_not_snapshots_hashes_or_the_audit() {
    let cluster = Cluster::start(1).await;
    let binding = "kind: ClusterRoleBinding\nmetadata: {name: ann}\nroleRef: {kind: ClusterRole, name: edit}\n\
                   subjects: [{kind: User, name: ann}]";
    create(&mut cluster.admin(0), object(binding)).await.unwrap();
    let channel = cluster.channel(0, None);
    let ann = cluster.token("ann", &[]);
    for (method, expected) in [
        ("/boss.v1.Cluster/Status", Decision::Allowed),
        ("/boss.v1.Cluster/SaveSnapshot", Decision::Denied),
        ("/boss.v1.Cluster/CheckHashes", Decision::Denied),
        ("/boss.v1.Audit/Read", Decision::Denied),
        ("/boss.v1.Profiles/Collect", Decision::Denied),
    ] {
        assert_eq!(probe(&channel, method, Some(&ann)).await, expected, "{method}");
    }
}
