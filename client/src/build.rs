//! Builds images from Dockerfiles, and manages their names.

mod directory;
mod tags;
mod upload;

use std::{
    collections::BTreeMap,
    fmt::Display,
    path::{Path, PathBuf},
};

use boss_proto::{
    builds::Phase,
    v1::{self, builds_client::BuildsClient},
};
use bytes::Bytes;
use tonic::Streaming;

pub use self::upload::ContextUpload;
use crate::{Client, DeleteOptions, Detail, Error, call::ROUND_DELAY_MAX};

/// A new status, or output of a step.
pub type BuildEvent = v1::build_progress::Body;

/// What to build. It does not implement `Debug`, because it holds secrets.
#[derive(Clone, Default)]
pub struct BuildRequest {
    /// The name of the Build object. Empty means a random one.
    pub name: String,
    /// The Dockerfile, the tags and the other options.
    pub spec: v1::BuildSpec,
    /// A directory to upload as the build context.
    pub directory: Option<PathBuf>,
    /// A file that replaces the directory's `.dockerignore`, if it exists.
    pub ignore_file: Option<PathBuf>,
    /// The values for `RUN --mount=type=secret`, by id.
    pub secrets: BTreeMap<String, Bytes>,
    /// A Docker config.json with the credentials for private base images.
    pub docker_config: Bytes,
}

impl BuildRequest {
    /// Creates a request to build the Dockerfile in `directory` as the image `tag`.
    pub fn from_directory(directory: impl AsRef<Path>, tag: &str) -> Result<Self, Error> {
        let path = directory.as_ref().join("Dockerfile");
        let dockerfile =
            std::fs::read_to_string(&path).map_err(|error| file_error(&path, error))?;
        Ok(Self {
            spec: v1::BuildSpec { dockerfile, tags: vec![tag.to_owned()], ..Default::default() },
            directory: Some(directory.as_ref().to_owned()),
            ignore_file: Some(path.with_extension("dockerignore")),
            ..Self::default()
        })
    }
}

/// A handle to a build. Dropping it does not cancel the build.
pub struct Build {
    client: Client,
    /// Its offsets count the output that was returned, so that a new stream repeats nothing.
    request: v1::FollowBuildRequest,
    stream: Option<Streaming<v1::BuildProgress>>,
    result: Option<v1::BuildStatus>,
}

impl Build {
    /// Uploads the context files that the cluster lacks, and starts a build.
    pub async fn start(
        client: &Client,
        namespace: &str,
        request: BuildRequest,
    ) -> Result<Self, Error> {
        let BuildRequest { mut name, mut spec, directory, ignore_file, secrets, docker_config } =
            request;
        if let Some(directory) = directory {
            let scan = move || directory::scan(&directory, ignore_file.as_deref());
            let scanned =
                boss_base::tasks::spawn_blocking(scan).await.expect("the scan does not panic")?;
            let mut upload = ContextUpload::new(client, namespace, &scanned.root.to_string_lossy());
            if let Some(pod) = spec.template.as_ref().and_then(|template| template.spec.as_ref()) {
                upload.select_nodes(pod.node_selector.clone());
            }
            spec.context = Some(upload.send_directory(scanned).await?);
        }
        let is_generated = name.is_empty();
        if is_generated {
            name = format!("build-{:016x}", client.clock().random_u64());
        }
        let handle = Self::named(client, namespace, &name);
        let metadata =
            v1::ObjectMeta { namespace: namespace.to_owned(), name, ..Default::default() };
        let build = v1::Build { metadata: Some(metadata), spec: Some(spec), ..Default::default() };
        let request = v1::StartBuildRequest { build: Some(build), secrets, docker_config };
        let send = |channel, request| async move {
            Box::pin(BuildsClient::new(channel).start(request)).await
        };
        match client.unary(request, send).await {
            // An attempt whose response was lost has created it.
            Err(Error::AlreadyExists(_)) if is_generated => Ok(handle),
            started => started.map(|_| handle),
        }
    }

    /// Returns a handle to an existing build. Its events start from the beginning.
    #[must_use]
    pub fn named(client: &Client, namespace: &str, name: &str) -> Self {
        let request = v1::FollowBuildRequest {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            offsets: BTreeMap::new(),
        };
        Self { client: client.clone(), request, stream: None, result: None }
    }

    /// The name of the Build object.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.request.name
    }

    /// Returns the next event, or `None` after the final status. Reconnects if a server is lost.
    pub async fn next(&mut self) -> Result<Option<BuildEvent>, Error> {
        while self.result.is_none() {
            let Some(stream) = &mut self.stream else {
                let send = |channel, request| async move {
                    BuildsClient::new(channel).follow(request).await
                };
                self.stream = Some(self.client.open_stream(self.request.clone(), send).await?);
                continue;
            };
            match stream.message().await.map_err(|status| Error::from_status(&status)) {
                Ok(Some(v1::BuildProgress { body: Some(event) })) => {
                    self.record(&event);
                    return Ok(Some(event));
                }
                Ok(Some(_)) => {}
                Ok(None) | Err(Error::Unavailable(_) | Error::Timeout(_)) => {
                    self.stream = None;
                    tokio::time::sleep(ROUND_DELAY_MAX).await;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    fn record(&mut self, event: &BuildEvent) {
        match event {
            BuildEvent::Output(output) => {
                *self.request.offsets.entry(output.pod_uid.clone()).or_default() +=
                    output.data.len() as u64;
            }
            BuildEvent::Status(status) => {
                if matches!(status.phase.parse(), Ok(Phase::Succeeded | Phase::Failed)) {
                    self.result = Some(status.clone());
                }
            }
        }
    }

    /// Waits for the build to succeed. A failed build is an [`Error::Precondition`] that names the line.
    pub async fn wait(&mut self) -> Result<v1::BuildStatus, Error> {
        while self.next().await?.is_some() {}
        let status = self.result.clone().unwrap_or_default();
        if status.phase == Phase::Succeeded.as_str() {
            return Ok(status);
        }
        let message = match status.line {
            0 => status.message,
            line => format!("line {line}: {}", status.message),
        };
        let hint = match &*status.debug_image {
            "" => String::new(),
            image => format!("bossctl run -n {} --rm -it {image} sh", self.request.namespace),
        };
        Err(Error::Precondition(Detail { message, hint, reason: status.reason }))
    }

    /// Returns the final status, once [`Build::next`] or [`Build::wait`] has reached the end.
    #[must_use]
    pub fn final_status(&self) -> Option<&v1::BuildStatus> {
        self.result.as_ref()
    }

    /// Cancels the build. Its finished steps stay in the cache.
    pub async fn cancel(&self) -> Result<(), Error> {
        let builds = self.client.api::<v1::Build>(&*self.request.namespace);
        builds.delete(self.name(), &DeleteOptions::default()).await.map(drop)
    }
}

fn file_error(path: &Path, problem: impl Display) -> Error {
    Error::Invalid {
        detail: Detail::new(format!("cannot read {path:?}: {problem}")),
        field: String::new(),
    }
}
