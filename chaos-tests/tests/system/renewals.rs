//! People renew their certificates with `bossctl certs renew`, wherever they are, and nobody gets around a revocation so.

use std::{fs, path::PathBuf, time::Duration};

use boss_base::{
    files, pki,
    tls::{Files, Identity},
};
use boss_chaos_tests::{
    bossctl_run::{Bossctl, Output},
    cluster::{Cluster, PATIENCE, Spec, or_fail},
    wait,
};
use serde_json::Value;

/// Exit codes that `bossctl --help` lists.
const BAD_INPUT: i32 = 2;
const FORBIDDEN: i32 = 4;

/// Somebody with a certificate and a context, and nothing else of the cluster.
struct Person {
    files: Files,
    bossctl: Bossctl,
}

impl Person {
    async fn new(cluster: &Cluster, name: &str, groups: &[&str]) -> Self {
        let folder = cluster.folder().join(name);
        fs::create_dir(&folder).expect("the folder is ours");
        let path = |end: &str| folder.join(format!("{name}.{end}"));
        let files = Files { certificate: path("crt"), key: path("key"), ca: path("ca") };
        let issued = cluster
            .layout()
            .issue_user_certificate(name, groups, Duration::from_secs(3_600))
            .expect("it signs");
        for (path, text, mode) in [
            (&files.certificate, &issued.cert_pem, files::PUBLIC),
            (&files.key, &issued.key_pem, files::PRIVATE),
            (&files.ca, &cluster.ca_pem(), files::PUBLIC),
        ] {
            files::write_atomic(path, text.as_bytes(), mode).expect("the folder is ours");
        }
        let person = Self {
            files,
            bossctl: Bossctl::with_config(cluster.folder(), &folder.join("contexts")),
        };
        let servers: Vec<&str> =
            cluster.server_ids().map(|id| &*cluster.addresses(id).api).collect();
        let text = |path: &PathBuf| path.to_str().expect("ours").to_owned();
        let [certificate, key, ca] =
            [&person.files.certificate, &person.files.key, &person.files.ca].map(text);
        let set = ["context", "set", "prod", "--server", &servers.join(","), "--ca", &ca];
        let with = ["--certificate", &certificate, "--key", &key];
        person.bossctl.succeed(&[&set[..], &with[..]].concat()).await;
        person
    }

    async fn renew(&self, more: &[&str]) -> Output {
        self.bossctl.run(&[&["certs", "renew"], more].concat()).await
    }

    /// Of the certificate that is there, which fits the key that is there.
    fn serial(&self) -> String {
        let identity = Identity::load(&self.files).expect("certificate and key fit");
        identity.certificate().expect("it has one").serial.clone()
    }

    async fn who_am_i(&self) -> Value {
        let told = self.bossctl.succeed(&["whoami", "--output", "json"]).await;
        serde_json::from_str(&told).expect("it is JSON")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_person_renews_without_the_folder_of_the_cluster_and_not_after_a_revocation() {
    let cluster = Cluster::start(Spec { nodes: 0, ..Spec::default() }).await;
    let ann = Person::new(&cluster, "ann", &["system:admins", "builders"]).await;
    let before = ann.who_am_i().await;
    let first = ann.serial();
    let told = ann.renew(&["--lifetime", "30days"]).await;
    assert!(
        told.code == 0 && told.stdout.contains("the certificate of ann is valid until"),
        "{told:?}"
    );
    let after = ann.who_am_i().await;
    let second = ann.serial();
    assert!(second != first, "the same certificate is there");
    for field in ["username", "uid", "groups", "method"] {
        assert_eq!(after[field], before[field], "{field}");
    }
    assert!(
        !files::is_open_to_others(&ann.files.key).expect("it is there"),
        "the key is its owner's alone"
    );
    let there = fs::read_dir(ann.files.key.parent().expect("ours")).expect("it is there").count();
    assert_eq!(there, 5, "three documents, the contexts with what they remember, and no more");
    let told = ann.bossctl.succeed(&["certs", "status"]).await;
    assert!(told.lines().any(|line| line.contains("user/ann") && line.contains(&second)), "{told}");

    // Asked for too much, the caller keeps what there is.
    let refused = ann.renew(&["--lifetime", "2years"]).await;
    assert!(refused.code == BAD_INPUT && refused.stderr.contains("are possible"), "{refused:?}");
    assert_eq!(ann.serial(), second);

    let admin = Bossctl::of(&cluster);
    let refused = admin.run(&["certs", "renew"]).await;
    assert!(
        refused.code == BAD_INPUT && refused.stderr.contains("logs in with a token"),
        "{refused:?}"
    );
    admin.succeed(&["auth", "revoke-subject", "ann"]).await;
    let refused = ann.renew(&[]).await;
    assert!(refused.code == FORBIDDEN && refused.stderr.contains("revoked"), "{refused:?}");
    assert_eq!(ann.serial(), second);
    let kept = wait::until("the audit tells what was signed for whom", PATIENCE, async || {
        let kept = admin.succeed(&["audit", "search", "--verb", "Certificates/RenewUser"]).await;
        wait::holds(kept.contains(&format!("certificate {second} for")), kept)
    });
    or_fail(kept.await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_person_who_renews_while_the_authority_is_replaced_believes_the_next_one() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let ann = Person::new(&cluster, "ann", &["system:admins"]).await;
    let dir = cluster.layout().directory().to_str().expect("ours").to_owned();
    Bossctl::of(&cluster).succeed(&["certs", "rotate-ca", "begin", "--dir", &dir]).await;
    let told = ann.renew(&[]).await;
    assert!(told.code == 0 && told.stderr.contains("now trusts the same CAs"), "{told:?}");
    let believed = fs::read_to_string(&ann.files.ca).expect("it is there");
    assert_eq!(pki::read_bundle(&believed).expect("it is a bundle").len(), 2);
    ann.who_am_i().await;
}
