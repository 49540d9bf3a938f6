//! Waits for conditions of a cluster. Each wait fails the test on timeout.

use boss_proto::{object::Resource, v1};
use boss_raft_state::ApplyVersion;

use super::{Cluster, WAIT_TIMEOUT, or_fail};
use crate::{http::get_status, process::Process, wait};

impl Cluster {
    /// Waits for a condition, or fails the test.
    pub async fn wait<T, E: std::fmt::Display>(
        &self,
        description: impl Into<String>,
        condition: impl AsyncFnMut() -> Result<T, E>,
    ) -> T {
        or_fail(wait::until(description, WAIT_TIMEOUT, condition).await)
    }

    /// Waits until a server reports that it is ready and serves a linearizable read.
    pub async fn wait_for_server(&self, id: u64) {
        let http = self.addresses(id).http.clone();
        let api = self.admin_at(id);
        self.wait(format!("server {id} is ready"), async || {
            let Some(process) = self.server(id) else {
                return Err("the server is down".to_owned());
            };
            if let Some(exit) = process.exit() {
                panic!("server {id} exited with {exit:?} instead of becoming ready");
            }
            match get_status(&http, "/readyz").await {
                Ok(200) => {}
                other => return Err(format!("/readyz: {other:?}")),
            }
            api.get::<v1::Namespace>("", "default")
                .await
                .map(drop)
                .map_err(|status| status.to_string())
        })
        .await;
    }

    /// Waits until the newest apply version that all servers support is in effect, and its built-in
    /// objects exist.
    pub(super) async fn wait_for_apply_version(&self) {
        let api = self.admin();
        self.wait("the apply version is raised", async || {
            let servers = api.status().await.map_err(|status| status.to_string())?.servers;
            let agreed =
                servers.iter().map(|server| server.apply_version_max).min().unwrap_or_default();
            let is_raised = |server: &v1::ServerStatus| {
                server.error.is_empty() && server.apply_version >= agreed
            };
            wait::holds(servers.iter().all(is_raised), format!("{servers:?}"))?;
            if agreed >= ApplyVersion::WITH_EXTENSIONS.number() {
                api.get::<v1::ConfigMap>("kube-system", "kube-root-ca.crt")
                    .await
                    .map_err(|status| status.to_string())?;
            }
            if agreed >= ApplyVersion::WITH_LARGE_OBJECTS.number() {
                api.get::<v1::RuntimeClass>("", "gvisor")
                    .await
                    .map_err(|status| status.to_string())?;
            }
            Ok::<_, String>(())
        })
        .await;
    }

    /// Waits until a node is Ready.
    pub async fn wait_for_node(&self, index: usize) {
        let name = self.node_name(index).to_owned();
        let api = self.admin();
        self.wait(format!("{name} is Ready"), async || {
            if let Some(exit) = self.node(index).and_then(Process::exit) {
                panic!("{name} exited with {exit:?} instead of becoming Ready");
            }
            let node = api.get::<v1::Node>("", &name).await.map_err(|status| status.to_string())?;
            let conditions = node.status.unwrap_or_default().conditions;
            let ready = conditions.iter().find(|condition| condition.r#type == "Ready");
            wait::holds(
                ready.is_some_and(|ready| ready.status == "True"),
                format!("Ready is {ready:?}"),
            )
        })
        .await;
    }

    /// The id of the leader that a majority follows now.
    pub async fn leader(&self) -> u64 {
        self.wait("there is a leader", async || {
            for id in self.running_servers() {
                match self.admin_at(id).status().await {
                    Ok(status)
                        if self.server(status.leader_id.max(1)).is_some()
                            && status.leader_id != 0 =>
                    {
                        return Ok(status.leader_id);
                    }
                    _ => {}
                }
            }
            Err("no running server reports a running leader")
        })
        .await
    }

    /// Waits until `check` accepts the pod in the default namespace. Its error describes the
    /// mismatch.
    pub async fn wait_for_pod<T>(
        &self,
        name: &str,
        description: &str,
        mut check: impl FnMut(&v1::Pod) -> Result<T, String>,
    ) -> T {
        let api = self.admin();
        self.wait(format!("pod {name}: {description}"), async || {
            let pod =
                api.get::<v1::Pod>("default", name).await.map_err(|status| status.to_string())?;
            check(&pod).map_err(|reason| format!("{reason}; its status is {:?}", pod.status))
        })
        .await
    }

    /// Waits until the pod has this phase, and returns the pod.
    pub async fn wait_for_phase(&self, name: &str, phase: &str) -> v1::Pod {
        self.wait_for_pod(name, phase, |pod| {
            let actual = pod.status.as_ref().map_or("", |status| status.phase.as_str());
            wait::holds(actual == phase, format!("the phase is {actual:?}")).map(|()| pod.clone())
        })
        .await
    }

    /// Waits until the object is deleted.
    pub async fn wait_until_deleted<T: Resource>(&self, namespace: &str, name: &str) {
        let api = self.admin();
        self.wait(format!("{} {name} is deleted", T::KIND), async || {
            match api.get::<T>(namespace, name).await {
                Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
                Err(status) => Err(status.to_string()),
                Ok(_) => Err("the object still exists".to_owned()),
            }
        })
        .await;
    }

    /// Waits until all running servers have applied the same index, and asserts that their state
    /// hashes are equal.
    pub async fn assert_states_are_equal(&self) {
        let servers = self
            .wait("all servers have applied the same index", async || {
                let status = self.admin().status().await.map_err(|status| status.to_string())?;
                let indexes: Vec<u64> =
                    status.servers.iter().map(|server| server.applied_index).collect();
                let equal = indexes.iter().all(|index| *index == indexes[0] && *index > 0);
                let responding =
                    status.servers.iter().filter(|server| server.error.is_empty()).count();
                wait::holds(
                    equal && responding == self.running_servers().len(),
                    format!("{:?}", status.servers),
                )?;
                Ok::<_, String>(status.servers)
            })
            .await;
        let hashes: Vec<&str> = servers.iter().map(|server| server.state_hash.as_str()).collect();
        assert!(!hashes[0].is_empty(), "servers report a hash");
        assert!(
            hashes.iter().all(|hash| *hash == hashes[0]),
            "equal applied index, but hashes {hashes:?}"
        );
    }
}
