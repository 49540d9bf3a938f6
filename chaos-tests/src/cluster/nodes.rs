//! Adds nodes to a running cluster as an operator would: create a token, join on the new machine,
//! and start the agent.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use super::Cluster;
use crate::{
    binaries,
    bossctl_run::{Bossctl, Output},
    machine::Machine,
    net::Host,
    process::Process,
    requirements,
};

impl Cluster {
    /// Creates a node join token and returns the path of its file.
    pub async fn node_token(&self, options: &[&str]) -> PathBuf {
        let path = tempfile::Builder::new()
            .prefix("token")
            .tempfile_in(self.dir())
            .expect("failed to create the token file");
        let path = path.into_temp_path().keep().expect("failed to keep the token file");
        let text = path.to_str().expect("the path is UTF-8");
        let args = [&["token", "create", "--node", "--out", text], options].concat();
        Bossctl::of(self).succeed(&args).await;
        path
    }

    /// Appends sections to the `node.toml` of every provisioned node. They take effect at its next
    /// start.
    pub fn configure_nodes(&self, sections: &str) {
        for node in &self.layout.plan().nodes {
            let path = self.layout.node_directory(node).join("node.toml");
            let text = fs::read_to_string(&path).expect("failed to read node.toml");
            fs::write(&path, format!("{text}\n{sections}")).expect("failed to write node.toml");
        }
    }

    /// The directory of a joining node.
    #[must_use]
    pub fn joined_node_dir(&self, name: &str) -> PathBuf {
        self.dir().join("joined").join(name)
    }

    /// Runs `bossctl node join` without a context.
    pub async fn join_node(&self, name: &str, token: &Path, dir: &Path) -> Output {
        let no_context = self.dir().join("no-context");
        let dir = dir.to_str().expect("the path is UTF-8");
        let token = token.to_str().expect("the path is UTF-8");
        Bossctl::with_config(self.dir(), &no_context)
            .run(&["node", "join", name, "--token-file", token, "--dir", dir])
            .await
    }

    /// Starts a node that has joined, and returns its index.
    pub fn start_joined_node(&mut self, name: &str, dir: &Path) -> usize {
        let mut machine = Machine::new(name, "boss-node", dir.join("node.toml"));
        machine.start(&self.run_dir, &[]);
        self.nodes.push(machine);
        self.nodes.len() - 1
    }

    /// The state directory of a provisioned node.
    #[must_use]
    pub fn node_state_dir(&self, index: usize) -> PathBuf {
        self.layout.node_directory(&self.layout.plan().nodes[index]).join("state")
    }

    /// Makes an agent's later starts run another program, such as a wrapper.
    pub fn use_node_binary(&mut self, index: usize, program: PathBuf) {
        self.nodes[index].use_binary(program);
    }

    /// Makes an agent's next process exit when it reaches the failpoint for the `times`th time.
    pub fn set_node_failpoint(&mut self, index: usize, point: &str, times: u64) {
        self.nodes[index].set_failpoint(point, times);
    }

    /// Starts a second instance of a running agent.
    #[must_use]
    pub fn start_node_twice(&self, index: usize) -> Process {
        self.nodes[index].start_second_instance(&self.run_dir)
    }

    /// The state directory of an agent's copy, which is separate from the original's.
    #[must_use]
    pub fn node_copy_state_dir(&self, index: usize) -> PathBuf {
        self.node_copy_dir(index).join("state")
    }

    fn node_copy_dir(&self, index: usize) -> PathBuf {
        self.dir().join("copies").join(self.node_name(index))
    }

    /// Starts an agent with a copy of a node's certificate and configuration and its own state
    /// directory, on the host of node `host_index`. It is killed on drop.
    pub fn start_copy_of_node(&self, index: usize, host_index: usize) -> io::Result<Machine> {
        let from = self.layout.node_directory(&self.layout.plan().nodes[index]);
        let to = self.node_copy_dir(index);
        fs::create_dir_all(to.join("tls"))?;
        fs::copy(from.join("node.toml"), to.join("node.toml"))?;
        for file in fs::read_dir(from.join("tls"))? {
            let file = file?;
            fs::copy(file.path(), to.join("tls").join(file.file_name()))?;
        }
        let name = format!("{}-copy", self.node_name(index));
        let mut copy = self.nodes[index].duplicate(&name, to.join("node.toml"));
        if requirements::is_root() {
            copy.use_binary(mount_namespace_wrapper(&to)?);
        }
        copy.move_to(
            self.network.as_ref().and_then(|network| network.namespace(Host::node(host_index))),
        );
        copy.start(&self.run_dir, &[]);
        Ok(copy)
    }

    /// Adds a node, waits until it is Ready, and returns its index.
    pub async fn add_node(&mut self, name: &str) -> usize {
        let token = self.node_token(&["--name", name]).await;
        let dir = self.joined_node_dir(name);
        let output = self.join_node(name, &token, &dir).await;
        assert_eq!(output.code, 0, "the join failed: {output:?}");
        let index = self.start_joined_node(name, &dir);
        self.wait_for_node(index).await;
        index
    }
}

/// Writes a wrapper that runs the agent in its own mount namespace, as if on another machine, so
/// that it does not adopt the original's sandboxes.
fn mount_namespace_wrapper(dir: &Path) -> io::Result<PathBuf> {
    let program = binaries::find("boss-node").map_err(io::Error::other)?;
    let path = dir.join("boss-node");
    let program = program.display();
    let script = format!("#!/bin/sh\nexec unshare --mount --propagation slave {program} \"$@\"\n");
    fs::write(&path, script)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    Ok(path)
}
