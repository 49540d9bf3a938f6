//! What `bossctl` says and how it exits where no cluster is needed.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Command, Output},
};

use boss_base::{pki, tls::PeerCertificate};

/// Nothing listens there.
const NOBODY: &str = "127.0.0.1:1";

struct Place(tempfile::TempDir);

impl Place {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn run(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bossctl"));
        command.env_clear().env("HOME", self.0.path()).env("PATH", "/usr/bin:/bin").args(arguments);
        command.output().unwrap()
    }

    /// The exit code is this one, and the complaint has these words.
    fn check(&self, arguments: &[&str], code: i32, words: &[&str]) {
        let output = self.run(arguments);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {text}");
        words.iter().for_each(|word| {
            assert!(text.contains(word), "{arguments:?}: {word:?} is not in {text}")
        });
    }

    /// A cluster's folder whose context is the current one; its servers do not run.
    fn with_cluster() -> Self {
        let place = Self::new();
        let server = format!("a=127.0.0.1:2,{NOBODY}");
        place.check(
            &["cluster", "init", "--dir", &place.path("c"), "--server", &server, "--node", "n"],
            0,
            &[],
        );
        fs::create_dir(place.path(".boss")).unwrap();
        let context =
            fs::read_to_string(place.path("c/bossctl.toml")).unwrap().replace("pki/", "../c/pki/");
        fs::write(place.path(".boss/config"), context).unwrap();
        set_mode(&place.path(".boss/config"), 0o600);
        place
    }
}

fn set_mode(path: &str, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

#[test]
fn wrong_usage_and_input_exit_with_2() {
    let place = Place::with_cluster();
    place.check(&[], 2, &["Usage"]);
    place.check(&["gett"], 2, &["gett"]);
    place.check(&["get", "pots"], 2, &["pots", "one of", "pods"]);
    place.check(&["get", "pod", "Bad_Name"], 2, &["Bad_Name"]);
    place.check(&["get", "pods", "--token", "secret"], 2, &["--token"]);
    place.check(&["delete", "pods"], 2, &["no name"]);
    place.check(
        &["apply", "-f", &place.path("missing.yaml")],
        2,
        &["missing.yaml", "no such file"],
    );
    place.check(&["--server", "nonsense", "get", "pods"], 2, &["nonsense", "host:port"]);
    place.check(
        &["cluster", "init", "--dir", &place.path("x"), "--server", "a"],
        2,
        &["NAME=PEER"],
    );
    place.check(
        &["cluster", "init", "--dir", &place.path("x"), "--server", "A=b:1,b:2"],
        2,
        &["\"A\""],
    );
    assert!(!Path::new(&place.path("x")).exists());
}

#[test]
fn a_bad_manifest_is_refused_with_file_document_and_path() {
    let place = Place::with_cluster();
    let file = place.path("pod.yaml");
    for (text, words) in [
        (
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: { name: 5 }",
            ["document 1", "metadata.name"],
        ),
        (
            "apiVersion: boss.dev/v1\nkind: Pod\nspec: { contaners: [] }",
            ["spec.contaners", "did you mean containers?"],
        ),
        ("apiVersion: boss.dev/v1\nkind: Pot", ["kind", "Pod"]),
        ("apiVersion: boss.dev/v9\nkind: Pod", ["apiVersion", "boss.dev/v1"]),
        ("a: [", ["line 1", "document 1"]),
        ("# nothing", ["pod.yaml", "no object"]),
    ] {
        fs::write(&file, text).unwrap();
        place.check(&["apply", "-f", &file], 2, &words);
    }
}

#[test]
fn without_a_usable_context_nothing_is_asked() {
    let place = Place::new();
    place.check(
        &["get", "pods"],
        2,
        &[".boss/config", "try: sudo bossctl cluster up", "bossctl dev up", "bossctl context set"],
    );
    let place = Place::with_cluster();
    place.check(&["--context", "other", "get", "pods"], 3, &["other", "boss"]);
    set_mode(&place.path(".boss/config"), 0o644);
    place.check(&["get", "pods"], 1, &["other users", "chmod 600"]);
    set_mode(&place.path(".boss/config"), 0o600);
    set_mode(&place.path("c/pki/admin.token"), 0o640);
    place.check(&["get", "pods"], 1, &["admin.token", "chmod 600"]);
    fs::write(place.path(".boss/config"), "current = [").unwrap();
    place.check(&["get", "pods"], 2, &[".boss/config"]);
}

#[test]
fn who_is_not_logged_in_is_told_so_and_a_broken_context_is_told_by_its_line() {
    let place = Place::with_cluster();
    fs::remove_file(place.path("c/pki/admin.token")).unwrap();
    place.check(&["get", "pods"], 4, &["not logged in", "admin.token", "bossctl login"]);
    let config = place.path(".boss/config");
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, format!("{text}\ncolour = \"red\"\n")).unwrap();
    let line = format!("line {}", text.lines().count() + 2);
    place.check(&["get", "pods"], 2, &[".boss/config", &line, "colour"]);
}

#[test]
fn output_that_cannot_be_written_is_an_error_and_a_reader_who_has_left_is_none() {
    let run = |stdout: std::process::Stdio| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bossctl"));
        command.args(["completion", "bash"]).stdout(stdout).stderr(std::process::Stdio::piped());
        let output = command.output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let (code, told) = run(fs::File::create("/dev/full").unwrap().into());
    assert!(code == Some(7) && told.contains("No space left"), "{code:?}: {told}");
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    assert_eq!(run(writer.into()), (Some(0), String::new()));
}

#[test]
fn a_blank_value_is_refused_where_something_is_written() {
    let place = Place::with_cluster();
    for arguments in [
        &["delete", "configmaps", "--all", "-n", ""][..],
        &["apply", "-f", "x.yaml", "-n", " "],
        &["delete", "pods", "-l", ""],
        &["delete", "pods", "--field-selector", ""],
        &["token", "create", "--node", "--name", ""],
        &["token", "create", "--service-account", "a", "--pod", ""],
        &["token", "revoke", ""],
        &["certs", "revoke", "--serial", ""],
        &["certs", "revoke", "--node", ""],
        &["auth", "revoke-subject", ""],
    ] {
        place.check(arguments, 2, &["blank"]);
    }
}

#[test]
fn servers_that_do_not_answer_exit_with_5() {
    let place = Place::with_cluster();
    place.check(&["--timeout", "1s", "get", "pods"], 5, &["cannot list pods", NOBODY]);
    place.check(&["--timeout", "1s", "whoami"], 5, &["try:"]);
}

#[test]
fn contexts_are_kept_in_a_private_file() {
    let place = Place::with_cluster();
    let ca = place.path("c/pki/ca.crt");
    let token = place.path("c/pki/admin.token");
    place.check(
        &["context", "set", "two", "--server", NOBODY, "--ca", &ca, "--token-file", &token],
        0,
        &[],
    );
    place.check(&["context", "use", "two"], 0, &["two"]);
    assert_eq!(place.run(&["context", "current"]).stdout, b"two\n");
    let list = String::from_utf8(place.run(&["context", "list"]).stdout).unwrap();
    assert_eq!(list.lines().count(), 3, "{list}");
    place.check(&["context", "use", "three"], 3, &["three"]);
    place.check(&["context", "delete", "two"], 0, &[]);
    place.check(&["context", "current"], 2, &["no context is chosen"]);
    let mode = fs::metadata(place.path(".boss/config")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn folders_that_are_something_else_are_left_alone() {
    let place = Place::new();
    let folder = place.path("dev");
    place.check(&["dev", "status", "--dir", &folder], 3, &["holds no cluster"]);
    fs::create_dir(&folder).unwrap();
    fs::write(place.path("dev/thesis.tex"), "x").unwrap();
    place.check(&["dev", "init", "--dir", &folder], 6, &["not empty"]);
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
    fs::write(place.path("dev/cluster.toml"), "format = 99\n").unwrap();
    place.check(&["dev", "init", "--dir", &folder], 6, &["99", "--dir"]);
    fs::write(place.path("dev/cluster.toml"), "form").unwrap();
    place.check(&["dev", "down", "--dir", &folder], 1, &["cluster.toml"]);
    place.check(
        &["dev", "init", "--dir", &place.path("new"), "--servers", "9"],
        2,
        &["9 servers", "1 to 7"],
    );
    place.check(
        &["dev", "init", "--dir", &place.path("new"), "--base-port", "65530"],
        2,
        &["65535"],
    );
    place.check(&["dev", "init", "--dir", &place.path("new")], 0, &[]);
    place.check(&["dev", "init", "--dir", &place.path("new")], 0, &["already there"]);
    place.check(&["dev", "init", "--dir", &place.path("new"), "--servers", "5"], 6, &["3 servers"]);
}

#[test]
fn a_token_can_be_made_from_a_clusters_folder() {
    let place = Place::with_cluster();
    let folder = place.path("c");
    let token = place.run(&["cluster", "token", "--dir", &folder, "--user", "eve"]);
    assert_eq!(token.stdout.iter().filter(|byte| **byte == b'.').count(), 2);
    let out = place.path("eve.token");
    place.check(&["cluster", "token", "--dir", &folder, "--user", "eve", "--out", &out], 0, &[]);
    assert_eq!(fs::metadata(&out).unwrap().permissions().mode() & 0o777, 0o600);
}

/// The names in a certificate, and its serial.
fn certificate(path: &str) -> (PeerCertificate, String) {
    let der = pki::certificate_der(&fs::read_to_string(path).unwrap()).unwrap();
    let found = PeerCertificate::from_der(&der.into()).unwrap();
    let serial = found.serial.clone();
    (
        PeerCertificate {
            serial: String::new(),
            not_before: 0,
            not_after: 0,
            der: Vec::new(),
            ..found
        },
        serial,
    )
}

#[test]
fn the_desk_makes_another_certificate_for_a_server_without_asking_anybody() {
    let place = Place::with_cluster();
    let folder = place.path("c");
    let out = place.path("fresh");
    let issue = ["certs", "issue", "1", "--dir", &folder, "--out", &out];
    place.check(&issue, 0, &[]);
    let (fresh, serial) = certificate(&place.path("fresh/server.crt"));
    let (first, first_serial) = certificate(&place.path("c/servers/a/tls/server.crt"));
    assert_eq!(fresh, first, "the same names");
    assert_ne!(serial[..32], first_serial[..32], "it is of another line");
    assert_eq!(
        fs::metadata(place.path("fresh/server.key")).unwrap().permissions().mode() & 0o777,
        0o600
    );
    // Once more, into the same folder.
    place.check(&issue, 0, &[]);
    assert_ne!(certificate(&place.path("fresh/server.crt")).1, serial);
    fs::copy(place.path("c/nodes/n/tls/node.crt"), place.path("fresh/server.crt")).unwrap();
    place.check(&issue, 6, &["of another holder", "--out"]);
    // Whom the folder does not know, the cluster may.
    place.check(
        &["--timeout", "1s", "certs", "issue", "7", "--dir", &folder, "--out", &out],
        5,
        &[NOBODY],
    );
}

#[test]
fn the_desk_makes_a_certificate_for_a_server_that_is_no_member_yet() {
    let place = Place::with_cluster();
    let folder = place.path("c");
    let out = place.path("fresh");
    let issue = ["certs", "issue", "4", "--dir", &folder, "--out", &out];
    let issue = |of: &[&str], code: i32, words: &[&str]| {
        place.check(&[&issue[..], of].concat(), code, words)
    };
    let peer = "boss-4.example.com:7401";
    let api = "10.0.0.4:7400";
    issue(&["--name", "boss-4"], 2, &["--peer"]);
    issue(&["--name", "Boss_4", "--peer", peer, "--api", api], 2, &["Boss_4"]);
    issue(&["--name", "boss-4", "--peer", "boss-4", "--api", api], 2, &["HOST:PORT"]);
    assert!(!Path::new(&out).exists());
    issue(&["--name", "boss-4", "--peer", peer, "--api", api], 0, &[]);
    let (fresh, _) = certificate(&place.path("fresh/server.crt"));
    assert!(fresh.uris[0].ends_with("/server/4"), "{fresh:?}");
    for name in ["boss-4", "boss-4.example.com"] {
        assert!(fresh.dns_names.iter().any(|found| found == name), "{fresh:?}");
    }
}

#[test]
fn completion_help_and_version_need_no_cluster() {
    let place = Place::new();
    for shell in ["bash", "zsh", "fish"] {
        assert!(
            String::from_utf8(place.run(&["completion", shell]).stdout)
                .unwrap()
                .contains("bossctl"),
            "{shell}"
        );
    }
    assert!(String::from_utf8(place.run(&["--help"]).stdout).unwrap().contains("Exit codes:"));
    let version = String::from_utf8(place.run(&["version", "--client"]).stdout).unwrap();
    assert_eq!(version, format!("client: {}\n", env!("CARGO_PKG_VERSION")));
}
