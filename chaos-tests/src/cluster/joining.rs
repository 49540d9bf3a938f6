//! Adds servers to a running cluster as an operator would: create a token, join on the new machine,
//! and start the server.

use std::path::{Path, PathBuf};

use boss_proto::v1;
use bossctl_bootstrap::provision::Server;

use super::Cluster;
use crate::{
    bossctl_run::{Bossctl, Output},
    machine::Machine,
    ports, run_dir, wait,
};

/// A machine that is about to join as a server.
pub struct JoiningServer {
    /// Its name and addresses. The id is assigned by the join.
    pub server: Server,
    /// The directory that the join creates for it.
    pub dir: PathBuf,
}

impl JoiningServer {
    /// Formats the server as the argument of `bossctl cluster join`.
    #[must_use]
    pub fn argument(&self) -> String {
        format!("{}={},{}", self.server.name, self.server.peer, self.server.api)
    }
}

impl Cluster {
    /// Allocates the addresses of a new server with this name.
    pub fn prepare_joiner(&mut self, name: &str) -> JoiningServer {
        if let Some(joiner) = self.isolated_joiner(name) {
            return joiner;
        }
        let mut port = || {
            let port = ports::reserve(&run_dir::root().join("ports"))
                .unwrap_or_else(|error| panic!("{error}"));
            let number = port.number();
            self.ports.push(port);
            number
        };
        let ports = [port(), port(), port()];
        let server = Server { name: name.to_owned(), ..Server::local(0, ports) };
        JoiningServer { server, dir: self.dir().join(name) }
    }

    /// Creates a join token and returns the path of its file.
    pub async fn join_token(&self, options: &[&str]) -> PathBuf {
        let path = tempfile::Builder::new()
            .prefix("token")
            .tempfile_in(self.dir())
            .expect("failed to create the token file");
        let path = path.into_temp_path().keep().expect("failed to keep the token file");
        let text = path.to_str().expect("the path is UTF-8");
        Bossctl::of(self)
            .succeed(&[&["cluster", "join-token", "create", "--out", text], options].concat())
            .await;
        path
    }

    /// Runs `bossctl cluster join` without a context, passing the cluster's sealing keys.
    pub async fn join(&self, joiner: &JoiningServer, token: &Path, options: &[&str]) -> Output {
        let keys = self.layout().directory().join("pki/sealing.keys");
        let with_keys = ["--sealing-keys", keys.to_str().expect("the path is UTF-8")];
        self.join_without_keys(joiner, token, &[options, &with_keys].concat()).await
    }

    /// Runs `bossctl cluster join` without the sealing keys.
    pub async fn join_without_keys(
        &self,
        joiner: &JoiningServer,
        token: &Path,
        options: &[&str],
    ) -> Output {
        let no_context = self.dir().join("no-context");
        let dir = joiner.dir.to_str().expect("the path is UTF-8");
        let token = token.to_str().expect("the path is UTF-8");
        let text = joiner.argument();
        let http = &*joiner.server.http;
        let args = ["cluster", "join", &*text, "--token-file", token, "--dir", dir, "--http", http];
        Bossctl::with_config(self.dir(), &no_context).run(&[&args, options].concat()).await
    }

    /// Starts a server that has joined, and returns its id.
    pub fn start_joiner(&mut self, joiner: JoiningServer) -> u64 {
        let config = joiner.dir.join("server.toml");
        let text = std::fs::read_to_string(&config)
            .unwrap_or_else(|error| panic!("{}: {error}", config.display()));
        let id = text
            .lines()
            .find_map(|line| line.strip_prefix("id = ")?.parse().ok())
            .expect("a server has an id");
        assert!(self.server_ids().all(|known| known != id), "id {id} was used before");
        let mut machine = Machine::new(&joiner.server.name, "boss-server", config);
        machine.move_to(self.namespace_of(&joiner.server));
        if let Some(bug) = self.bug {
            // The new server needs the same bug as the others, or its state would diverge.
            bug.apply_to(&mut machine);
        }
        machine.start(&self.run_dir, &[]);
        // Ids of aborted membership changes are never reused, so fill the gaps.
        while (self.servers.len() as u64) < id - 1 {
            let unused = Server::local(self.servers.len() as u64 + 1, [0; 3]);
            self.servers.push(Machine::new(&unused.name, "boss-server", PathBuf::new()));
            self.all_servers.push(unused);
        }
        self.servers.push(machine);
        self.all_servers.push(Server { id, ..joiner.server });
        id
    }

    /// Adds a server and waits until it is a voter.
    pub async fn add_server(&mut self, options: &[&str]) -> u64 {
        let joiner = self.prepare_joiner(&format!("joined-{}", self.servers.len() + 1));
        let token = self.join_token(options).await;
        let output = self.join(&joiner, &token, &[]).await;
        assert_eq!(output.code, 0, "the join failed: {output:?}");
        let id = self.start_joiner(joiner);
        self.wait_for_voter(id).await;
        id
    }

    /// Waits until every responding server lists this one as a voter and has no membership change
    /// in progress. A vote takes effect before its change is recorded as complete, and no other
    /// change can start until then.
    pub async fn wait_for_voter(&self, id: u64) {
        self.wait(format!("server {id} is a voter"), async || {
            let mut responses = Vec::new();
            for other in self.running_servers() {
                if let Ok(members) = self.admin_at(other).members().await {
                    responses.push(members);
                }
            }
            let is_voter = |members: &v1::MembersResponse| {
                members.members.iter().any(|member| member.id == id && member.voter)
            };
            let is_complete =
                |members: &v1::MembersResponse| is_voter(members) && members.change.is_none();
            let descriptions: Vec<String> = responses.iter().map(describe).collect();
            wait::holds(
                !responses.is_empty() && responses.iter().all(is_complete),
                descriptions.join("; "),
            )
        })
        .await;
    }
}

fn describe(members: &v1::MembersResponse) -> String {
    format!("members {:?}, change {:?}", members.members, members.change)
}
