//! The provider `remote`, with a local dev cluster as the remote cluster. That cluster also stores
//! the Secret with its own token.

use std::{
    fs,
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
    process::Command,
};

use boss_client::{Client, Config, Credentials, Source};
use boss_node_runtime::config::Remote;
use boss_proto::{object::Resource, references::REMOTE_SECRET, v1};

use super::super::*;
use crate::support::sandboxes::boss_node;

/// A dev cluster that is stopped on drop.
struct DevCluster(PathBuf);

impl DevCluster {
    /// Starts the cluster. Writes its address to the file `server` and an administrator's token to
    /// `token`.
    fn start(root: &Path) -> Self {
        let cluster = Self(root.join("far"));
        // Stay below the kernel's ephemeral port range.
        let is_free = |first: &u16| {
            (*first..first + 10).all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok())
        };
        let mut candidates = std::iter::repeat_with(|| 10 * rand::random_range(1_000..1_500));
        let port = candidates.find(is_free).unwrap().to_string();
        let up = ["dev", "up", "--detach", "--no-context", "--servers", "1", "--base-port", &port];
        assert!(cluster.bossctl(&up));
        fs::write(root.join("server"), format!("127.0.0.1:{port}")).unwrap();
        fs::write(root.join("image.tar"), container_node::busybox_image()).unwrap();
        assert!(cluster.bossctl(&["image", "import", "image.tar"]));
        let token =
            ["token", "create", "--user", "near", "--group", "system:admins", "--out", "token"];
        assert!(cluster.bossctl(&token));
        cluster
    }

    fn bossctl(&self, args: &[&str]) -> bool {
        let mut command = Command::new(boss_node().with_file_name("bossctl"));
        command.args(args).current_dir(self.0.parent().unwrap());
        command.env("BOSS_DEV_DIR", &self.0).env("BOSS_DETECT_PROVIDERS", "false");
        command.env("BOSS_CONFIG", self.0.join("bossctl.toml"));
        command.status().unwrap().success()
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        self.bossctl(&["dev", "down"]);
    }
}

async fn fixture(test: &'static str) -> Option<Fixture> {
    let mut setup = Setup::new();
    setup.start_backend(DevCluster::start);
    let read = |name: &str| fs::read_to_string(setup.root.join(name)).unwrap();
    let server = read("server");
    let token = read("token");
    let ca = setup.root.join("far/pki/ca.crt");
    let credentials = Credentials::Token(Source::Inline(token.clone()));
    let config = Config::new(vec![server.parse().unwrap()], Source::File(ca.clone()), credentials);
    let client = Client::connect(config).unwrap();
    let namespace = container_node::spec("any", "true", &[]).namespace;
    let metadata =
        v1::ObjectMeta { namespace, name: REMOTE_SECRET.to_owned(), ..Default::default() };
    let string_data = [("token".to_owned(), token)].into();
    let secret = v1::Secret { metadata: Some(metadata), string_data, ..Default::default() };
    match client.create(secret.into_object()).await {
        Ok(_) | Err(boss_client::Error::AlreadyExists(_)) => {}
        Err(error) => panic!("{error}"),
    }
    setup.options.client = Some(client);
    setup.options.providers.remote = Some(Remote { servers: vec![server], ca });
    Some(setup.open("remote", container_node::spec, test).await)
}

slow_suite!("remote";
    short: [
        lifecycle::a_healthy_provider_reports_its_capabilities,
        lifecycle::a_sandbox_is_prepared_started_stopped_and_removed,
        output::both_streams_are_kept_apart_up_to_their_last_byte,
        exec::a_command_gets_all_its_input_and_its_outputs_stay_apart,
        files::a_file_is_copied_in_and_out_unchanged,
    ];
    groups: [
        lifecycle, ownership, output, exits, pod_limits, adoption, stop, exec, attach, terminals, sessions,
        files, ports, usage, init,
    ]
);
