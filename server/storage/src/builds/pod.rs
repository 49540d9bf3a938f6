//! Runs a step in a pod, which passes admission, quotas and the scheduler like any other.

use std::time::Duration;

use boss_base::backoff::Backoff;
use boss_dockerfile::{Mount, Operation, Run};
use boss_proto::{
    builds::{BUILD_LABEL, INPUT_UNAVAILABLE, LONG_COMMAND, SECRETS_VOLUME, STEP_ANNOTATION},
    intent::PodPhase,
    key::Key,
    kind::Kind,
    lifetime::InfrastructureFailure,
    limits::OBJECT_BYTES_MAX,
    start_failure::{self, StartFailureKind},
    v1,
};
use boss_raft_state::{Outcome, Record, Rejection, View};
use boss_server_objects::{builds::step_pod_key, derived_pod::prefer_node};
use futures_util::FutureExt;
use prost::Message;

use super::{
    failure::Failure,
    mounts,
    plan::{ARCHITECTURE_LABEL, to_json},
    step::Step,
};

const SIGTERM_EXIT_CODE: i32 = 128 + 15;
const SIGKILL_EXIT_CODE: i32 = 137;
/// The waiting reasons of a sidecar that fail its step.
const SIDECAR_FAILURES: [&str; 5] = [
    "CrashLoopBackOff",
    "CreateContainerConfigError",
    "ErrImageNeverPull",
    "ImagePullBackOff",
    "InvalidImageName",
];
/// Leaves room in a pod for its volumes, its sidecars and its status.
const CONTAINER_BYTES_MAX: usize = OBJECT_BYTES_MAX - (24 << 10);

impl Step<'_> {
    /// Waits until the pod has exited or timed out, and records its node, uid and failure in `spec`.
    pub(super) async fn run_pod(
        &self,
        entry: &Record,
        operation: &Operation,
        spec: &mut v1::BuildCacheEntrySpec,
    ) -> Result<(), Failure> {
        let engine = &self.builder.engine;
        let key = step_pod_key(entry);
        let scheduling = async {
            self.create_pod(entry, operation).boxed().await?;
            let binding =
                |pod: &Record| Some(Ok((pod.bound_to()?.to_string(), pod.uid().to_string())));
            engine.wait_for(&key, |view| self.observe(view, &key, binding)).await
        };
        let scheduled = self.builder.with_timeout(scheduling).await;
        (spec.node_name, spec.pod_uid) = scheduled.map_err(|failure| self.with_blocker(failure))?;
        self.report_output(&spec.node_name, &spec.pod_uid);
        let exit =
            engine.wait_for(&key, |view| self.observe(view, &key, |pod| exit_of(pod.pod()?)));
        let result = tokio::select! {
            result = self.builder.with_timeout(exit) => result,
            failure = engine.node_lost(&spec.node_name) => Err(failure),
        };
        match result {
            Err(failure) if failure.is_transient => return Err(failure),
            Err(failure) => {
                spec.exit_code = if engine.stores_causes() { failure.exit_code } else { 0 };
                spec.failure = failure.message;
            }
            Ok(()) => {}
        }
        Ok(())
    }

    /// Explains a timeout by what the pod was waiting for.
    fn with_blocker(&self, failure: Failure) -> Failure {
        let blocker = self.builder.steps.borrow()[self.index].message.clone();
        if blocker.is_empty() || failure.is_transient {
            return failure;
        }
        Failure::new(failure.reason, format!("the step could not start: {blocker}"))
    }

    /// Reports what the pod is waiting for, and applies `check` to it.
    fn observe<T>(
        &self,
        view: &View,
        key: &Key,
        check: impl Fn(&Record) -> Option<Result<T, Failure>>,
    ) -> Option<Result<T, Failure>> {
        let Some(record) = view.get(key).filter(|pod| !pod.is_terminating()) else {
            return Some(Err(Failure::interrupted("the step's pod was deleted")));
        };
        let blocked = record.pod().filter(|pod| StartFailureKind::of(pod).is_some());
        self.report(|step| step.message = format!("{:.500}", blocked.map_or("", status_message)));
        check(record)
    }

    /// Creates the pod unless it exists. Waits while other pods use up the quota.
    async fn create_pod(&self, entry: &Record, operation: &Operation) -> Result<(), Failure> {
        let engine = &self.builder.engine;
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));
        while engine.get(&step_pod_key(entry)).is_none() {
            let admitted = engine
                .admit(|admission, view| admission.create(view, self.pod(entry, operation).into()))
                .await;
            let write = admitted.map_err(|refusal| {
                Failure::new("PodRefused", format!("the step's pod was refused: {refusal}"))
            })?;
            let leader = &engine.context.leader;
            let mut operations = vec![leader.operation(write)];
            let placement = engine.context.placer.place(&engine.view(), &operations[0]);
            operations.extend(placement.as_ref().map(|placement| placement.binding()));
            let outcomes = leader.commit(std::iter::once(operations)).await?;
            if let Some(placement) = placement {
                placement.record_outcome(outcomes.get(1));
            }
            match outcomes.first() {
                Some(Outcome::Written { .. }) => break,
                Some(Outcome::Readmit) => {}
                Some(Outcome::Rejected(rejection @ Rejection::QuotaExceeded { .. })) => {
                    self.report(|step| {
                        step.message = format!("{rejection}: delete pods, or raise the quota")
                    });
                }
                other => return Err(Failure::rejected(other)),
            }
            tokio::time::sleep(backoff.next_delay(&*engine.context.clock)).await;
        }
        Ok(())
    }

    fn pod(&self, entry: &Record, operation: &Operation) -> v1::Pod {
        let mut spec = self.builder.pod.clone();
        spec.volumes.retain(|volume| volume.name != SECRETS_VOLUME);
        spec.termination_grace_period_seconds = Some(1);
        if !self.plan.architecture.is_empty() {
            spec.node_selector
                .insert(ARCHITECTURE_LABEL.to_owned(), self.plan.architecture.clone());
        }
        prefer_node(&mut spec, &self.plan.node);
        if self.plan.checksums.contains_key(&to_json(operation)) {
            // An ADD of both URLs and context files must run where the context is.
            spec.node_selector.insert("kubernetes.io/hostname".to_owned(), self.plan.node.clone());
        }
        for container in &mut spec.containers {
            container.image.clone_from(&self.parent.image);
            container.args.clear();
            if let Operation::Run(run) = operation {
                set_command(container, run);
            }
        }
        if matches!(operation, Operation::Run(run) if run.no_network) {
            spec.network = Some(v1::Network { mode: "none".to_owned(), ..Default::default() });
            spec.host_network = false;
        }
        let operation = &self.with_private_caches(operation.clone());
        mounts::add(&mut spec, operation, &self.builder.secrets.name);
        let metadata = Some(self.pod_metadata(entry, operation));
        v1::Pod { metadata, spec: Some(spec), ..v1::Pod::default() }
    }

    /// Keeps a namespace from inheriting the cache mounts of a deleted one with the same name, and a
    /// build with access to the node from using those of less privileged builds.
    fn with_private_caches(&self, mut operation: Operation) -> Operation {
        let has_node_access = boss_policy::profile::has_node_access(&self.builder.pod);
        let key = Key::cluster(Kind::Namespace, &*self.builder.key.namespace);
        if let (Operation::Run(run), Some(namespace)) =
            (&mut operation, self.builder.engine.get(&key))
        {
            for mount in &mut run.mounts {
                if let Mount::Cache { id, .. } = mount {
                    *id = format!("{}/{has_node_access}/{id}", namespace.uid());
                }
            }
        }
        operation
    }

    fn pod_metadata(&self, entry: &Record, operation: &Operation) -> v1::ObjectMeta {
        let template =
            self.builder.spec.template.as_ref().and_then(|template| template.metadata.clone());
        let v1::ObjectMeta { mut labels, mut annotations, .. } = template.unwrap_or_default();
        labels.insert(BUILD_LABEL.to_owned(), self.builder.key.name.clone());
        annotations.insert(STEP_ANNOTATION.to_owned(), to_json(operation));
        let owner_references = vec![v1::OwnerReference {
            kind: entry.kind().to_string(),
            name: entry.key.name.clone(),
            uid: entry.metadata().uid.clone(),
            controller: true,
            ..Default::default()
        }];
        let Key { namespace, name, .. } = step_pod_key(entry);
        v1::ObjectMeta {
            namespace,
            name,
            labels,
            annotations,
            owner_references,
            ..Default::default()
        }
    }
}

fn set_command(container: &mut v1::Container, run: &Run) {
    // Pods expand `$(NAME)` and `$$`, which belong to the step's shell.
    let literal = |text: &String| text.replace('$', "$$");
    container.command = run.args.iter().map(literal).collect();
    container.working_dir.clone_from(&run.working_dir);
    container.env.retain(|variable| run.env.iter().all(|(name, _)| *name != variable.name));
    for (name, value) in run.proxy_env.iter().chain(&run.env) {
        container.env.push(v1::EnvVar {
            name: name.clone(),
            value: literal(value),
            value_from: None,
        });
    }
    if container.encoded_len() > CONTAINER_BYTES_MAX {
        container.command = vec![LONG_COMMAND.to_owned()];
    }
    if !run.user.is_empty() {
        let context = container.security_context.get_or_insert_default();
        (context.run_as_user, context.run_as_group) = (None, None);
        context.run_as_user_name.clone_from(&run.user);
    }
}

/// Returns `None` while the pod is starting or running.
fn exit_of(pod: &v1::Pod) -> Option<Result<(), Failure>> {
    let detail = status_message(pod);
    let cause = InfrastructureFailure::of(pod);
    let message = match (StartFailureKind::of(pod), PodPhase::of(pod)) {
        (_, PodPhase::Succeeded) => return Some(Ok(())),
        (_, PodPhase::Failed) if cause == Some(InfrastructureFailure::SandboxLost) => {
            return Some(Err(Failure::interrupted("the node has lost the step's sandbox")));
        }
        (_, PodPhase::Failed) if cause == Some(InfrastructureFailure::ImageUnavailable) => {
            return Some(Err(Failure::transient(INPUT_UNAVAILABLE, detail)));
        }
        (_, PodPhase::Failed) if cause == Some(InfrastructureFailure::Evicted) => {
            format!("the step was evicted ({detail}): make it use less, or raise the limit")
        }
        (_, PodPhase::Failed) if cause == Some(InfrastructureFailure::OutOfMemory) => {
            "the step ran out of memory: raise the build's memory limit".to_owned()
        }
        (Some(StartFailureKind::Image), _) => {
            return Some(Err(Failure::transient(INPUT_UNAVAILABLE, detail)));
        }
        (Some(StartFailureKind::Configuration | StartFailureKind::Failed), _) => {
            // The node's hint is for the authors of pods.
            let detail = detail.replace("set securityContext.runAsUser", "correct USER");
            format!("the step could not start: {detail}")
        }
        (_, PodPhase::Failed) => match start_failure::termination(pod) {
            Some(exit) if exit.exit_code == SIGTERM_EXIT_CODE => {
                "the command was terminated by SIGTERM: if its node was shut down, build again"
                    .to_owned()
            }
            Some(exit) => return Some(Err(command_failure(exit.exit_code))),
            None => return Some(Err(Failure::interrupted(detail))),
        },
        (_, PodPhase::Pending) => sidecar_failure(pod)?,
        _ => return None,
    };
    Some(Err(Failure::new("StepFailed", message)))
}

fn command_failure(exit_code: i32) -> Failure {
    let mut message = format!("the command exited with code {exit_code}: see its output");
    if exit_code == SIGKILL_EXIT_CODE {
        message.push_str("; a node also kills a step whose cache mount fills its disk");
    }
    Failure { exit_code, ..Failure::new("StepFailed", message) }
}

/// Describes an injected container that keeps the step from starting.
fn sidecar_failure(pod: &v1::Pod) -> Option<String> {
    pod.status.as_ref()?.init_container_statuses.iter().find_map(|container| {
        let waiting = container.state.as_ref()?.waiting.as_ref()?;
        SIDECAR_FAILURES.contains(&waiting.reason.as_str()).then(|| {
            format!(
                "the container {} that a webhook has added cannot start: {}",
                container.name, waiting.message
            )
        })
    })
}

fn status_message(pod: &v1::Pod) -> &str {
    let Some(status) = &pod.status else { return "" };
    let state = status.container_statuses.first().and_then(|container| container.state.as_ref());
    let waiting = state.and_then(|state| state.waiting.as_ref()).map(|waiting| &waiting.message);
    let exit = start_failure::termination(pod).map(|exit| &exit.message);
    let mut messages = [waiting, Some(&status.message), exit].into_iter().flatten();
    messages.find(|message| !message.is_empty()).unwrap_or(&status.reason)
}
