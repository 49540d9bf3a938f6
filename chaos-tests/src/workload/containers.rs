//! The container workload: StatefulSets, a Deployment behind a Service, and run-once Jobs, which a
//! client keeps changing. The containers append records to a hostPath directory that all nodes
//! share, so the checkers need not trust the API.

mod observation;

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use boss_proto::{manifest, object::Resource, v1};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use self::observation::Observation;
use super::Stop;
use crate::{
    api::Api,
    checkers::{Verdict, generate::Random, guarantees::CheckResult},
    cluster::{Cluster, WAIT_TIMEOUT},
    manifests::name_of,
    net, wait,
};

const OBJECTS: &str = include_str!("containers/objects.yaml");
const JOB: &str = include_str!("containers/job.yaml");
/// The annotation of pod templates that a rollout changes.
const VERSION_ANNOTATION: &str = "chaos.boss.dev/version";
/// The interval between changes.
const CHANGE_INTERVAL: Duration = Duration::from_millis(400);
/// The timeout of a change. The client then makes the next one, probably through another server.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between observations. Each running pod of a StatefulSet appends a record in that
/// time.
const OBSERVATION_INTERVAL: Duration = Duration::from_millis(300);

/// A change that the client makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    /// Creates a Job that exits with this code.
    RunJob(u8),
    /// Deletes a pod with this value of the label `app`.
    DeletePod(&'static str),
    /// Sets the replicas of the Deployment `web`.
    ScaleDeployment(u32),
    /// Sets the replicas of the StatefulSet `store`.
    ScaleStatefulSet(u32),
    /// Changes the Deployment's template.
    RollOutDeployment,
    /// Changes the StatefulSet's template.
    RollOutStatefulSet,
}

impl Change {
    /// The changes that the client draws from. Duplicates are more likely.
    const ALL: [Self; 14] = [
        Self::RunJob(0),
        Self::DeletePod("job"),
        Self::RunJob(0),
        Self::RunJob(0),
        Self::RunJob(1),
        Self::DeletePod("store"),
        Self::DeletePod("member"),
        Self::DeletePod("web"),
        Self::ScaleDeployment(1),
        Self::ScaleStatefulSet(1),
        Self::RollOutDeployment,
        Self::RollOutStatefulSet,
        Self::ScaleDeployment(3),
        Self::ScaleStatefulSet(2),
    ];
}

/// The reason that this machine cannot run the workload, if any.
#[must_use]
pub fn unsupported_reason() -> Option<String> {
    let missing = "/bin/busybox not found: install busybox-static, or run `make deps`";
    net::unsupported_reason()
        .or_else(|| (!Path::new("/bin/busybox").exists()).then(|| missing.to_owned()))
}

/// The container workload in one namespace. The nodes must be isolated and have the image
/// `localhost/shell`.
pub struct Containers {
    namespace: String,
    records: PathBuf,
    /// The counter for Job names and template versions.
    counter: AtomicU32,
}

impl Containers {
    /// Creates the objects and a first Job, and waits until the pods are ready and the Job has
    /// finished. The containers write to the new directory `records`.
    pub async fn start(cluster: &Cluster, namespace: &str, records: &Path) -> Result<Self, String> {
        let records = create_directory(records)
            .map_err(|error| format!("failed to create {}: {error}", records.display()))?;
        let workload =
            Self { namespace: namespace.to_owned(), records, counter: AtomicU32::new(0) };
        let client = cluster.client(1);
        for object in workload.parse(OBJECTS).into_iter().chain([workload.job(0).into_object()]) {
            let created = client.create(object).await;
            created.map_err(|error| format!("failed to create the container workload: {error}"))?;
        }
        let (_, started) = workload.observe_until(cluster, Observation::convergence).await;
        started.map(|()| workload)
    }

    /// Makes random changes until it is stopped. Many fail under faults, so the checkers compare
    /// against the stored specs.
    pub async fn run(&self, seed: u64, servers: &[Api], stop: &Stop) {
        let mut random = Random(seed);
        while !stop.is_set() {
            let change = Change::ALL[random.below(Change::ALL.len())];
            let api = &servers[random.below(servers.len())];
            let _ = timeout(CHANGE_TIMEOUT, Box::pin(self.change(api, change, random.next_u64())))
                .await;
            sleep(CHANGE_INTERVAL).await;
        }
    }

    /// Makes one change, without retries. `choice` selects among several pods.
    async fn change(&self, api: &Api, change: Change, choice: u64) -> Result<(), Status> {
        match change {
            Change::RunJob(code) => api.create(self.job(code)).await.map(drop),
            Change::DeletePod(app) => self.delete_pod(api, app, choice).await,
            Change::ScaleDeployment(replicas) => {
                self.edit(api, "web", |web: &mut v1::Deployment| {
                    web.spec.get_or_insert_default().replicas = Some(replicas);
                })
                .await
            }
            Change::ScaleStatefulSet(replicas) => {
                self.edit(api, "store", |store: &mut v1::StatefulSet| {
                    store.spec.get_or_insert_default().replicas = Some(replicas);
                })
                .await
            }
            Change::RollOutDeployment => {
                self.edit(api, "web", |web: &mut v1::Deployment| {
                    self.bump_version(
                        web.spec.get_or_insert_default().template.get_or_insert_default(),
                    );
                })
                .await
            }
            Change::RollOutStatefulSet => {
                self.edit(api, "store", |store: &mut v1::StatefulSet| {
                    self.bump_version(
                        store.spec.get_or_insert_default().template.get_or_insert_default(),
                    );
                })
                .await
            }
        }
    }

    /// Waits up to a minute for everything to converge, and checks every guarantee. Call it after
    /// the faults and changes have ended.
    pub async fn check(&self, cluster: &Cluster) -> Vec<CheckResult> {
        let is_settled =
            |observation: &Observation| observation.convergence().and(observation.routing());
        match self.observe_until(cluster, is_settled).await {
            (Some(observation), _) => observation.verdicts(),
            (None, waited) => vec![CheckResult {
                guarantee: "the container workload could be observed",
                verdict: Verdict::Unknown(waited.err().unwrap_or_default()),
            }],
        }
    }

    /// Deletes the namespace, and waits until it is removed.
    pub async fn remove(self, cluster: &Cluster) -> Result<(), String> {
        let api = cluster.admin();
        let name = &self.namespace;
        let deletion =
            wait::until(format!("namespace {name} is deleted"), WAIT_TIMEOUT, async || {
                let state = match api.delete::<v1::Namespace>("", name).await {
                    Err(status) if status.code() == Code::NotFound => return Ok(()),
                    Err(status) => status.to_string(),
                    Ok(_) => "the namespace is terminating".to_owned(),
                };
                sleep(OBSERVATION_INTERVAL).await;
                Err(state)
            });
        deletion.await.map_err(|timed_out| timed_out.to_string())
    }

    /// Takes observations until one passes `check`. Returns the last observation, and an error on
    /// timeout.
    async fn observe_until(
        &self,
        cluster: &Cluster,
        check: fn(&Observation) -> Verdict,
    ) -> (Option<Observation>, Result<(), String>) {
        let api = cluster.admin();
        let nodes = (0..).take_while(|index| cluster.node(*index).is_some()).count();
        let mut last: Option<Observation> = None;
        let waited =
            wait::until("the container workload has converged", WAIT_TIMEOUT, async || {
                sleep(OBSERVATION_INTERVAL).await;
                let observation = Observation::take(self, &api, nodes, last.as_ref()).await?;
                let verdict = check(last.insert(observation));
                wait::holds(verdict.is_valid(), format!("{verdict:?}"))
            })
            .await;
        (last, waited.map_err(|timed_out| timed_out.to_string()))
    }

    async fn delete_pod(&self, api: &Api, app: &str, choice: u64) -> Result<(), Status> {
        let (mut pods, _) = api.list::<v1::Pod>(&self.namespace).await?;
        pods.retain(|pod| observation::is_live(pod, "app", app));
        if pods.is_empty() {
            return Ok(());
        }
        let pod = &pods[Random(choice).below(pods.len())];
        api.delete::<v1::Pod>(&self.namespace, name_of(pod.metadata())).await.map(drop)
    }

    async fn edit<T: Resource>(
        &self,
        api: &Api,
        name: &str,
        edit: impl FnOnce(&mut T),
    ) -> Result<(), Status> {
        let mut stored = api.get::<T>(&self.namespace, name).await?;
        edit(&mut stored);
        // Update unconditionally, because the controller's status writes would cause conflicts.
        let mut object = stored.into_object();
        object.metadata_mut().into_iter().for_each(|metadata| metadata.resource_version = 0);
        let changed = T::try_from_object(object).expect("the kind is unchanged");
        api.update(changed).await.map(drop)
    }

    fn bump_version(&self, template: &mut v1::PodTemplateSpec) {
        let annotations = &mut template.metadata.get_or_insert_default().annotations;
        annotations.insert(VERSION_ANNOTATION.to_owned(), self.next_id().to_string());
    }

    fn job(&self, exit_code: u8) -> v1::Job {
        let name = format!("job-{}", self.next_id());
        let text = JOB.replace("$JOB", &name).replace("$EXIT_CODE", &exit_code.to_string());
        let object = self.parse(&text).pop().unwrap_or_default();
        v1::Job::try_from_object(object).expect("the manifest is a Job")
    }

    fn parse(&self, text: &str) -> Vec<v1::Object> {
        let text = text.replace("$NAMESPACE", &self.namespace);
        let text = text.replace("$RECORDS", &self.records.to_string_lossy());
        manifest::from_yaml(&text).expect("the manifests of the workload are valid")
    }

    fn next_id(&self) -> u32 {
        self.counter.fetch_add(1, Ordering::Relaxed)
    }
}

/// A fixed scenario for a single-server cluster: makes each change once, kills and restarts the
/// server and the first agent while the controllers are still reconciling, and checks every
/// guarantee.
pub async fn change_and_kill(cluster: &mut Cluster) -> Vec<CheckResult> {
    let records = cluster.dir().join("records");
    let started = Containers::start(cluster, "workload", &records).await;
    let workload = started.unwrap_or_else(|problem| panic!("{problem}"));
    let api = cluster.admin();
    for change in Change::ALL {
        let apply = async || workload.change(&api, change, 0).await;
        cluster.wait(format!("{change:?} is accepted"), apply).await;
    }
    cluster.kill_node(0);
    cluster.kill_server(1);
    cluster.start_server(1);
    cluster.start_node(0);
    cluster.wait_for_server(1).await;
    workload.check(cluster).await
}

/// Creates the directory and returns its absolute path. It is world-writable, because a container's
/// user may be mapped to any uid.
fn create_directory(path: &Path) -> io::Result<PathBuf> {
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o777))?;
    path.canonicalize()
}
