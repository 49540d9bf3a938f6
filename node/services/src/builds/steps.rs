//! Gathers the inputs of a build step, and stores its result as a snapshot.

use std::path::PathBuf;

use boss_dockerfile::{ImageConfig as OciConfig, Operation, Source};
use boss_node_images::{
    Credentials, ImageGuard, Origin, Progress, PullPolicy, Reference,
    build::{self, CopyFrom, Step},
    check_architecture,
};
use boss_proto::{
    builds::STEP_CONTAINER,
    ids::Uid,
    snapshots::{self, LAYERS_MAX},
    v1::{self, step_call::Action},
};
use boss_sandbox::{
    Workload,
    container::{FILES, UPPER},
};

use super::{Builds, Error};
use crate::sandbox::Sandbox;

/// The mounts that providers add to those of the pod.
const SYSTEM_MOUNTS: [&str; 7] = [
    "/dev/.boss-guest",
    "/dev/termination-log",
    "/proc",
    "/sys",
    "/etc/hosts",
    "/etc/hostname",
    "/etc/resolv.conf",
];
const NO_FILES: &str = "the node does not have the files of the step's pod: start the build again";

impl Builds {
    /// Returns the digest and the OCI configuration of a base image, and its origin.
    pub(super) async fn inspect(
        &self,
        namespace: &str,
        call: &v1::BaseImageCall,
    ) -> Result<(v1::ImageContent, Option<v1::PulledImage>), Error> {
        let image = self.base_image(namespace, call).await?;
        let content = v1::ImageContent {
            digest: image.digest.to_string(),
            config: serde_json::json!({ "config": OciConfig::from(image.config.clone()) })
                .to_string(),
            architecture: build::architecture(),
            ..Default::default()
        };
        let name = call.image.parse::<Reference>().ok();
        Ok((content, name.map(|name| self.images.describe_pull(&name, &image))))
    }

    pub(super) async fn step(
        &self,
        namespace: &str,
        namespace_uid: &str,
        call: &v1::StepCall,
    ) -> Result<v1::ImageContent, Error> {
        let _lock = self.images.lock_snapshot(&call.snapshot_uid).await;
        let operation: Option<Operation> = match &call.action {
            Some(Action::Operation(json)) => Some(serde_json::from_str(json)?),
            _ => None,
        };
        let sandbox = self.sandbox(&call.pod_uid);
        if let (Some(sandbox), Some(operation)) = (&sandbox, &operation) {
            self.save_output(namespace, sandbox, operation).await;
        }
        if let Some((_, content)) = self.images.snapshot(&call.snapshot_uid) {
            return Ok(content);
        }
        let Some(sandbox) = sandbox else {
            if !call.pod_uid.is_empty() {
                return Err(Error::Other(NO_FILES));
            }
            let step = self.gather(namespace, namespace_uid, call, operation).await?;
            return Ok(self.images.build_step(step).await?);
        };
        let exported = self.exported_layer(namespace, &sandbox).await?;
        let content = if let Some(Operation::Run(_)) = operation {
            self.capture(call, &sandbox, exported).await?
        } else {
            let mut step = self.gather(namespace, namespace_uid, call, operation).await?;
            step.downloads = self.downloads(&sandbox, exported);
            self.images.build_step(step).await?
        };
        self.remove_export(namespace, &sandbox).await;
        Ok(content)
    }

    /// The sandbox that runs the step in its pod.
    pub(super) fn sandbox(&self, pod_uid: &str) -> Option<Sandbox> {
        self.index
            .follow(&Uid::from(pod_uid))?
            .borrow()
            .executions(STEP_CONTAINER)
            .next_back()
            .cloned()
    }

    /// The writable layer of a downloader that has succeeded. No process can change it any more, not
    /// even a sidecar that was passed one of its directories.
    fn downloads(&self, sandbox: &Sandbox, exported: Option<PathBuf>) -> Option<PathBuf> {
        let exit = |sandbox: &Sandbox| sandbox.runtime.inspect(&sandbox.id).ok()?.exit;
        exit(sandbox).filter(|exit| exit.is_success())?;
        let containers = self.index.follow(&sandbox.id.pod_uid())?.borrow().attempts.clone();
        containers.iter().try_for_each(|container| exit(container).map(drop))?;
        exported.or_else(|| Some(sandbox.dir()?.join(FILES).join(UPPER)))
    }

    /// Fetches a snapshot for a user with these credentials.
    pub(super) async fn fetch_snapshot(
        &self,
        namespace: &str,
        image: &str,
        credentials: &[Credentials],
    ) -> Result<ImageGuard, Error> {
        let fetch = async {
            let source = self.fetcher.resolve(namespace, image).await?;
            self.fetcher.fetch_snapshot(&source, credentials).await
        };
        require_layers(fetch.await.map_err(Error::InputUnavailable)?)
    }

    async fn gather(
        &self,
        namespace: &str,
        namespace_uid: &str,
        call: &v1::StepCall,
        operation: Option<Operation>,
    ) -> Result<Step, Error> {
        let parent = match &call.action {
            Some(Action::Base(base)) => Some(self.base_image(namespace, base).await?),
            _ if call.parent.is_empty() => None,
            _ => Some(self.input(namespace, call, &call.parent).await?),
        };
        if let (Some(parent), Some(_)) = (&parent, &operation) {
            check_layer_count(&parent.layers)?;
        }
        let from = operation.as_ref().and_then(|operation| operation.inputs().pop());
        let source = match from {
            Some(Source::Image(image)) => {
                CopyFrom::Image(Box::new(self.input(namespace, call, image).await?))
            }
            Some(Source::Context) if !call.context_digest.is_empty() => CopyFrom::Context {
                namespace: namespace_uid.to_owned(),
                manifest: call.context_digest.clone(),
            },
            _ => CopyFrom::Scratch,
        };
        let config = match &call.action {
            Some(Action::Config(json)) => serde_json::from_str(json)?,
            _ => OciConfig::default(),
        };
        Ok(Step {
            snapshot_uid: call.snapshot_uid.clone(),
            parent,
            operation,
            source,
            downloads: None,
            config: config.into(),
            bytes_max: call.bytes_max,
        })
    }

    async fn input(
        &self,
        namespace: &str,
        call: &v1::StepCall,
        image: &str,
    ) -> Result<ImageGuard, Error> {
        let local = call.input_uids.get(image).and_then(|uid| self.images.snapshot(uid));
        let Some((guard, content)) = local else {
            return self.fetch_snapshot(namespace, image, &[]).await;
        };
        check_architecture(&content)?;
        self.images.check_base(&content, &[]).await?;
        require_layers(guard)
    }

    async fn base_image(
        &self,
        namespace: &str,
        call: &v1::BaseImageCall,
    ) -> Result<ImageGuard, Error> {
        let configs = call.docker_configs.iter().filter(|config| !config.is_empty());
        let credentials: Result<Vec<_>, _> =
            configs.map(|config| Credentials::parse(config)).collect();
        let credentials = credentials.map_err(boss_node_images::Error::from)?;
        let image = if snapshots::name_of(&call.image).is_some() {
            self.fetch_snapshot(namespace, &call.image, &credentials).await?
        } else {
            let image = self.pull(namespace, call, &credentials).await?;
            self.images.keep_build_login(&image.digest, &credentials);
            image
        };
        if call.digest.is_empty() || call.digest == image.digest.as_str() {
            return Ok(image);
        }
        Err(Error::Other("the base image changed during the build: start the build again"))
    }

    /// Finds an image as a pod would: on this node, in its registry, or imported on another node.
    async fn pull(
        &self,
        namespace: &str,
        call: &v1::BaseImageCall,
        credentials: &[Credentials],
    ) -> Result<ImageGuard, boss_node_images::Error> {
        let name: Reference = call.image.parse()?;
        let pinned = call.digest.parse().map_or_else(|_| name.clone(), |digest| name.at(digest));
        let always_pull =
            call.always_pull && !(call.keep_imported && self.images.has_imported(&name));
        let policy = if always_pull { PullPolicy::Always } else { PullPolicy::IfNotPresent };
        if !call.image_keys.is_empty() {
            // Use the name: the signature may be of an index, whose digest the call does not have.
            let progress = Progress::default();
            return self
                .images
                .ensure_signed(&name, policy, credentials, &call.image_keys, &progress)
                .await;
        }
        let pulled = self.images.ensure(&pinned, policy, credentials, &Progress::default()).await;
        if pulled.is_ok() || (always_pull && !call.keep_imported) || self.images.has(&name) {
            return pulled;
        }
        match self.fetcher.resolve(namespace, &name.to_string()).await {
            Ok(source) => self.fetcher.fetch_imported(&name, &source).await,
            Err(_) => pulled,
        }
    }

    /// Stores the writable layer of a `RUN`, without its mount points.
    async fn capture(
        &self,
        call: &v1::StepCall,
        sandbox: &Sandbox,
        exported: Option<PathBuf>,
    ) -> Result<v1::ImageContent, Error> {
        let (image, targets) = self.image_and_mounts(sandbox).ok_or(Error::Other(NO_FILES))?;
        check_layer_count(&image.layers)?;
        let mut capture = self.images.begin_capture(0, call.bytes_max).await?;
        let _cancel_on_drop = capture.cancellation().drop_guard();
        capture.set_build_step(build::mount_points(&image.layers, &targets));
        match exported {
            Some(layer) => capture.add_layer(&layer, None).await?,
            None => sandbox.runtime.capture(&sandbox.id, &mut capture).await?,
        }
        // The capture is partial if the pod was deleted meanwhile.
        if !self.index.is_current(sandbox) {
            return Err(Error::Other(NO_FILES));
        }
        let origin = Origin {
            snapshot_uid: call.snapshot_uid.clone(),
            provider: sandbox.runtime.description().name().to_owned(),
            image: image.digest.clone(),
            image_name: call.parent.clone(),
            container: v1::Container::default(),
            start_time_variables: Vec::new(),
        };
        Ok(capture.complete(origin).await?)
    }

    fn image_and_mounts(&self, sandbox: &Sandbox) -> Option<(ImageGuard, Vec<PathBuf>)> {
        let record = sandbox.runtime.inspect(&sandbox.id).ok()?;
        let image = self.images.hold(&record.image?.digest.parse().ok()?)?;
        let Workload::Container(container) = record.spec?.workload else { return None };
        let mounts = container.mounts.iter().map(|mount| mount.target.clone());
        Some((image, mounts.chain(SYSTEM_MOUNTS.map(PathBuf::from)).collect()))
    }
}

fn require_layers(image: ImageGuard) -> Result<ImageGuard, Error> {
    match image.saved {
        None => Ok(image),
        Some(_) => {
            Err(Error::Other("a build cannot read the snapshot of a VM: use that of a container"))
        }
    }
}

fn check_layer_count(parent: &[PathBuf]) -> Result<(), boss_node_images::Error> {
    if parent.len() < LAYERS_MAX {
        return Ok(());
    }
    Err(boss_node_images::Error::Snapshot(format!(
        "the image would have more than {LAYERS_MAX} layers: combine instructions, or copy the files into a new stage"
    )))
}
