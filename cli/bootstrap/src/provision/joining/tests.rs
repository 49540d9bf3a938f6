//! Tests of the files that a join writes, and of those that it must not touch.

use std::os::unix::fs::PermissionsExt;

use boss_base::pki::CertificateAuthority;

use super::*;

fn server() -> Server {
    Server {
        listen_as_advertised: false,
        name: "new".to_owned(),
        api: "10.0.0.4:7400".to_owned(),
        peer: "10.0.0.4:7401".to_owned(),
        http: "127.0.0.1:7402".to_owned(),
        ..Server::local(4, [1, 2, 3])
    }
}

fn finish(joining: Joining) -> PathBuf {
    let authority = CertificateAuthority::generate("test").unwrap();
    let ca_der = pki::certificate_der(authority.cert_pem()).unwrap();
    let subject = pki::Subject {
        lifetime: std::time::Duration::from_secs(60),
        uris: vec!["boss://c1/server/4".to_owned()],
        ..pki::Subject::default()
    };
    let certificate_pem = authority.sign(joining.certificate_request(), &subject).unwrap();
    let token = JoinTokenContents {
        cluster_id: "c1".to_owned(),
        ca: ca_der.into(),
        ..JoinTokenContents::default()
    };
    let member = Member {
        id: 1,
        name: "s1".into(),
        api_address: "a:1".into(),
        peer_address: "a:2".into(),
        voter: true,
    };
    let response = JoinResponse {
        server_id: 4,
        certificate_pem,
        members: vec![member],
        token_keys: vec!["one".to_owned(), "two".to_owned()],
        profile: "fast".to_owned(),
        change_number: 1,
    };
    joining
        .finish(&AcceptedJoin {
            token: &token,
            response: &response,
            server: &server(),
            sealing_keys: None,
        })
        .unwrap()
}

fn file_names(directory: &Path) -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(directory)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn a_joined_server_has_a_complete_directory_and_a_private_key() {
    let directory = tempfile::tempdir().unwrap();
    let config = finish(Joining::begin(directory.path(), "c1", "new").unwrap());
    let tls = directory.path().join("tls");
    assert_eq!(
        file_names(&tls),
        ["ca.crt", "server.crt", "server.key", "token-2.pub", "token.pub"]
    );
    let mode = fs::metadata(tls.join("server.key")).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode, 0o600);
    let table: toml::Table = fs::read_to_string(config).unwrap().parse().unwrap();
    assert_eq!(table["id"].as_integer(), Some(4));
    assert_eq!(table["raft"]["profile"].as_str(), Some("fast"));
    assert_eq!(table["listen"]["api"].as_str(), Some("0.0.0.0:7400"));
    let ids: Vec<_> =
        table["members"].as_array().unwrap().iter().filter_map(|m| m["id"].as_integer()).collect();
    assert_eq!(ids, [1, 4]);
    assert!(!table.contains_key("pki"), "the CA key must not be sent");
}

#[test]
fn an_unanswered_attempt_is_resumed_with_the_same_request() {
    let directory = tempfile::tempdir().unwrap();
    let first = Joining::begin(directory.path(), "c1", "new").unwrap();
    let second = Joining::begin(directory.path(), "c1", "new").unwrap();
    assert_eq!(first.certificate_request(), second.certificate_request());
    // The second attempt was rejected, but the first may have been admitted with this key, so it is
    // kept.
    second.discard();
    assert_eq!(file_names(&directory.path().join("tls")), ["server.csr", "server.key"]);
    finish(first);
}

#[test]
fn a_rejected_attempt_leaves_nothing_behind() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().join("deep/er");
    Joining::begin(&dir, "c1", "new").unwrap().discard();
    assert_eq!(file_names(directory.path()), Vec::<String>::new());
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("mine"), "x").unwrap();
    Joining::begin(&dir, "c1", "new").unwrap().discard();
    assert_eq!(file_names(&dir), ["mine"]);
}

#[test]
fn a_directory_with_server_files_is_rejected_and_left_unchanged() {
    for existing in ["server.toml", "data/log", "tls/server.key", "tls/other.crt"] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(existing);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "mine").unwrap();
        let error = Joining::begin(directory.path(), "c1", "new").err().unwrap();
        assert!(matches!(&error, Error::InUse { .. }), "{existing}: {error}");
        assert_eq!(fs::read(&path).unwrap(), b"mine");
        assert_eq!(file_names(directory.path()).len(), 1);
    }
}

#[test]
fn a_node_joins_beside_a_server_of_its_cluster_and_leaves_its_files_alone() {
    let directory = tempfile::tempdir().unwrap();
    finish(Joining::begin(directory.path(), "c1", "new").unwrap());
    let ca_bundle = fs::read(directory.path().join(CA_BUNDLE)).unwrap();
    let error = Joining::begin_node(directory.path(), "other", "n1").err().unwrap();
    assert!(matches!(&error, Error::InUse { .. }), "{error}");
    Joining::begin_node(directory.path(), "c1", "n1").unwrap().discard();
    let response = JoinNodeResponse { name: "n1".to_owned(), ..JoinNodeResponse::default() };
    let joining = Joining::begin_node(directory.path(), "c1", "n1").unwrap();
    joining.finish_node(&response, &BTreeMap::new()).unwrap();
    assert_eq!(file_names(directory.path()), ["node.toml", "server.toml", "tls"]);
    assert_eq!(fs::read(directory.path().join(CA_BUNDLE)).unwrap(), ca_bundle);
    assert!(directory.path().join(SERVER.key).exists());
}
