//! A pod as a sandbox: its lifecycle, commands, logs, files and ports.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use boss_client::{Client, Sandbox, sandbox::{self, Command}};
//!
//! async fn count_words(client: &Client) -> Result<(), sandbox::Error> {
//!     let pod = sandbox::pod("default", "scratch", "busybox", sandbox::IDLE_COMMAND);
//!     let sandbox = Sandbox::create(client, pod).await?;
//!     sandbox.wait_ready(Duration::from_secs(60)).await?;
//!     sandbox.write_file("/tmp/text", b"one two three").await?;
//!     let output = sandbox.run(Command::new(["wc", "-w", "/tmp/text"]), 1024).await?;
//!     assert!(output.status.success());
//!     sandbox.remove(Some(0)).await
//! }
//! ```

mod access;
mod command;
mod command_stream;
mod commands;
mod error;
mod failure;
mod file_operations;
mod file_relay;
mod files;
mod hibernation;
mod legacy;
mod lifecycle;
mod lifetime;
mod logs;
mod network;
mod pipes;
mod pool;
mod ports;
mod process;
mod queue;
mod resize;
mod snapshots;
mod spool;
mod stage;
mod top;
mod wait;

use std::sync::Arc;

pub use boss_base::archive::{Place, Totals};
use boss_proto::{
    annotations,
    ids::Uid,
    key::Key,
    kind::Kind,
    lifetime::{has_uid, sandbox_uid},
    object::Resource,
    v1,
};

pub use self::{
    command::{Command, Output, Terminal, TerminalSession},
    command_stream::{CommandEvent, CommandOutput, CommandStream},
    commands::{CommandHandle, CommandOptions},
    error::{Error, NotStarted, NotStartedReason},
    failure::Failure,
    file_operations::{FileReader, FileWatch, FileWriter, Files, SftpInput},
    files::{Download, Upload},
    lifecycle::{StartOptions, StopOptions},
    logs::{LogOptions, Logs},
    network::{InvalidCredential, NetworkUpdate, credential},
    pipes::{Pipes, Reader, Writer},
    pool::{ClaimOptions, Claimed, Claims},
    ports::PortStream,
    process::{AttachInfo, AttachOptions, Event, ExitStatus, Input, InputHistory, Process},
    queue::QueueLease,
    resize::ResizeOptions,
    snapshots::{ForkOptions, SnapshotOptions},
    spool::Spool,
    top::ProcessInfo,
};
use crate::{Client, WriteOptions, client::malformed_response, servers::Usage};

/// The command of a sandbox that has no main program. Nodes run only their init for it, so the
/// image needs no `sleep`, and killing processes does not end the sandbox. Agents of 0.3.0 run it as
/// it is written.
pub const IDLE_COMMAND: [&str; 2] = ["sleep", "2147483647"];

/// The pod annotation that requests a default user. If it is `true` and the image has no account
/// named `user`, the providers `container`, `microvm` and `vm` add that account, with `/home/user`
/// and a sudo rule. Other providers and older agents ignore the annotation: see
/// [`DEFAULT_USER_CONDITION`].
pub const DEFAULT_USER_ANNOTATION: &str = "boss.dev/default-user";
/// The pod condition which reports that the running containers have the account requested by
/// [`DEFAULT_USER_ANNOTATION`].
pub const DEFAULT_USER_CONDITION: &str = "DefaultUserAdded";

/// The maximum length of the part of a pod's name that comes from its image.
const IMAGE_NAME_BYTES_MAX: usize = 40;

/// A handle to one sandbox. Clones are cheap, and dropping one does not affect the pod.
///
/// A handle is bound to the sandbox id, so it follows a [restore](Sandbox::restore). Once the
/// sandbox is deleted or reset, every call fails with [`Error::NotFound`], even if another pod has
/// taken its name. The exception is [`Sandbox::named`].
#[derive(Clone)]
pub struct Sandbox {
    client: Client,
    key: Key,
    uid: Option<Uid>,
    container: String,
    field_manager: String,
    /// The pod as it was when this handle was created, if known.
    origin: Option<Arc<v1::Pod>>,
    on_progress: Option<OnProgress>,
    /// The request with which forks and resumes wait in the queue.
    queue: Option<Arc<queue::Queueing>>,
    /// Selects the connection for `spawn` and `attach`.
    process_usage: Usage,
}

type OnProgress = Arc<dyn Fn(Progress<'_>) + Send + Sync>;

/// A progress report from a long-running operation.
#[derive(Debug, Clone, Copy)]
pub enum Progress<'a> {
    /// The pod is not running yet, for this reason. The text comes from the cluster.
    Waiting(&'a str),
    /// No server is reachable. The operation keeps retrying.
    Interrupted(&'a crate::Error),
}

/// Builds a pod with one container, to customize or pass to [`Sandbox::create`]. An empty command
/// selects the image's.
#[must_use]
pub fn pod(
    namespace: &str,
    name: &str,
    image: &str,
    command: impl IntoIterator<Item = impl Into<String>>,
) -> v1::Pod {
    let container = v1::Container {
        name: "main".to_owned(),
        image: image.to_owned(),
        command: command.into_iter().map(Into::into).collect(),
        ..Default::default()
    };
    let namespace = namespace.to_owned();
    let name = name.to_owned();
    v1::Pod {
        metadata: Some(v1::ObjectMeta { namespace, name, ..Default::default() }),
        spec: Some(v1::PodSpec { containers: vec![container], ..Default::default() }),
        ..Default::default()
    }
}

/// Derives a pod name from an image name, with a random suffix.
#[must_use]
pub fn name_of(image: &str, random: u64) -> String {
    let last = image.split('@').next().unwrap_or_default().rsplit('/').next().unwrap_or_default();
    let name = last.split(':').next().unwrap_or_default().to_ascii_lowercase();
    let sanitized: String =
        name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    let short: String = sanitized.trim_matches('-').chars().take(IMAGE_NAME_BYTES_MAX).collect();
    let base = if short.is_empty() { "pod" } else { short.trim_end_matches('-') };
    format!("{base}-{:05x}", random & 0xf_ffff)
}

impl Sandbox {
    /// Creates the pod, without waiting for it. If it has `activeDeadlineSeconds`, [`Sandbox::extend`] may raise that later.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: &boss_client::Client) -> Result<(), boss_client::sandbox::Error> {
    /// use std::time::Duration;
    ///
    /// use boss_client::{Sandbox, sandbox};
    ///
    /// let mut pod = sandbox::pod("default", "scratch", "busybox", sandbox::IDLE_COMMAND);
    /// pod.spec.get_or_insert_default().active_deadline_seconds = Some(600);
    /// let sandbox = Sandbox::create(client, pod).await?;
    /// sandbox.wait_ready(Duration::from_secs(60)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn create(client: &Client, pod: v1::Pod) -> Result<Self, Error> {
        Self::create_as(client, pod, "").await
    }

    /// Like `create`, with the field manager for this and all later writes.
    pub async fn create_as(
        client: &Client,
        mut pod: v1::Pod,
        field_manager: &str,
    ) -> Result<Self, Error> {
        Box::pin(async move {
            if pod.spec.as_ref().is_some_and(|spec| spec.active_deadline_seconds.is_some()) {
                let pod_annotations = &mut pod.metadata.get_or_insert_default().annotations;
                pod_annotations.insert(annotations::EXTENDABLE.to_owned(), "true".to_owned());
            }
            let options = WriteOptions { dry_run: false, field_manager: field_manager.to_owned() };
            let created = client.create_with(pod.into_object(), &options).await?;
            Ok(Self::of(client, into_pod(created)?).field_manager(field_manager))
        })
        .await
    }

    /// Fetches the pod that currently has this name.
    pub async fn get(client: &Client, namespace: &str, name: &str) -> Result<Self, Error> {
        Ok(Self::of(client, Self::named(client, namespace, name).pod().await?))
    }

    /// Wraps a pod that the cluster has returned, such as one from a list.
    #[must_use]
    pub fn of(client: &Client, pod: v1::Pod) -> Self {
        let metadata = pod.metadata.clone().unwrap_or_default();
        let named = Self::named(client, &metadata.namespace, &metadata.name);
        let bound = named.with_uid(sandbox_uid(&pod).into());
        Self { origin: Some(Arc::new(pod)), ..bound }
    }

    /// Returns a handle to another pod, with the settings of this one.
    fn for_pod(&self, pod: v1::Pod) -> Self {
        let Self { client, key, uid, origin, .. } = Self::of(&self.client, pod);
        Self { client, key, uid, origin, ..self.clone() }
    }

    /// Refers to whichever pod has this name at each call. For callers that may run commands in a
    /// pod but may not `get` it.
    #[must_use]
    pub fn named(client: &Client, namespace: &str, name: &str) -> Self {
        Self {
            client: client.clone(),
            key: Key::new(Kind::Pod, namespace, name),
            uid: None,
            container: String::new(),
            field_manager: String::new(),
            origin: None,
            on_progress: None,
            queue: None,
            process_usage: Usage::Sending,
        }
    }

    /// Binds the handle to this sandbox id or pod uid, without contacting the cluster.
    #[must_use]
    pub fn with_uid(self, uid: Uid) -> Self {
        Self { client: self.client.with_pod_uid(&uid), uid: Some(uid), origin: None, ..self }
    }

    /// Selects the container for commands, logs and files. Empty means the pod's default container.
    #[must_use]
    pub fn container(self, name: impl Into<String>) -> Self {
        Self { container: name.into(), ..self }
    }

    /// Declares whether [`Sandbox::spawn`] and [`Sandbox::attach`] will write to standard input,
    /// which is the default. If not, they share the client's connection, and save a TLS handshake.
    /// Input that is written anyway can delay the client's other calls until the process reads it.
    #[must_use]
    pub fn with_stdin(self, has_stdin: bool) -> Self {
        Self { process_usage: if has_stdin { Usage::Sending } else { Usage::Receiving }, ..self }
    }

    /// Sets the field manager for `stop`, `start` and `extend`. Empty means the caller's name.
    #[must_use]
    pub fn field_manager(self, name: impl Into<String>) -> Self {
        Self { field_manager: name.into(), ..self }
    }

    /// Sets a callback that reports progress while operations wait.
    #[must_use]
    pub fn on_progress(self, callback: impl Fn(Progress<'_>) + Send + Sync + 'static) -> Self {
        Self { on_progress: Some(Arc::new(callback)), ..self }
    }

    /// Returns the pod's namespace and name.
    #[must_use]
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// Returns the sandbox id that the handle is bound to: the uid of the sandbox's first pod.
    #[must_use]
    pub fn uid(&self) -> Option<&Uid> {
        self.uid.as_ref()
    }

    /// Returns the pod as it was when this handle was created. [`Sandbox::pod`] fetches its current
    /// state.
    #[must_use]
    pub fn origin(&self) -> Option<&v1::Pod> {
        self.origin.as_deref()
    }

    /// Fetches the pod's current state.
    pub async fn pod(&self) -> Result<v1::Pod, Error> {
        let pod = into_pod(self.client.get(&self.key).await?)?;
        match &self.uid {
            Some(uid) if !has_uid(&pod, uid.as_str()) => Err(self.replaced_by(&pod)),
            _ => Ok(pod),
        }
    }

    /// Returns the status of this sandbox's container in `pod`.
    #[must_use]
    pub fn container_status<'a>(&self, pod: &'a v1::Pod) -> Option<&'a v1::ContainerStatus> {
        stage::container(pod, &self.container)
    }

    /// Returns the last known uid of the sandbox's pod, for the precondition of a write.
    fn pod_uid(&self) -> Option<Uid> {
        self.origin().map(|pod| uid_of(pod).into()).or_else(|| self.uid.clone())
    }

    /// Runs a write whose only precondition is the pod's uid, and repeats it for the new pod if the
    /// sandbox has been restored.
    async fn write_to_pod<T, F>(&self, write: impl Fn(Option<Uid>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, crate::Error>>,
    {
        let mut uid = self.pod_uid();
        loop {
            let conflict = match write(uid.clone()).await {
                Err(conflict @ crate::Error::Conflict { .. }) => conflict,
                result => return Ok(result?),
            };
            let current = match self.pod().await {
                Err(Error::PermissionDenied(_)) => return Err(Error::deleted()),
                pod => Some(uid_of(&pod?).into()),
            };
            if current == uid {
                return Err(conflict.into());
            }
            uid = current;
        }
    }

    fn report_progress(&self, progress: Progress<'_>) {
        if let Some(callback) = &self.on_progress {
            callback(progress);
        }
    }
}

fn into_pod(object: v1::Object) -> Result<v1::Pod, Error> {
    Ok(v1::Pod::try_from_object(object)
        .map_err(|_| malformed_response("an object that is not a pod"))?)
}

fn uid_of(pod: &v1::Pod) -> &str {
    pod.metadata.as_ref().map_or("", |metadata| &metadata.uid)
}

fn version_of(pod: &v1::Pod) -> u64 {
    pod.metadata.as_ref().map_or(0, |metadata| metadata.resource_version)
}

/// The former name of [`AttachInfo`].
#[deprecated(since = "0.4.0", note = "renamed to `AttachInfo`")]
pub type Begun = AttachInfo;
