//! Sets up `RUN --mount`. The servers give the pod an ordinary volume at each target, so that its
//! limits and cleanup apply. This fills those volumes, or replaces their source.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
};

use boss_dockerfile::{Access, Mount, Operation, Run, Source};
use boss_node_runtime as runtime;
use boss_proto::{
    builds::{LONG_COMMAND, STEP_ANNOTATION, STEP_CONTAINER},
    intent::Reason,
    v1,
};
use boss_sandbox::{
    Spec, Values, Workload,
    container::{self, Container},
    variables::escape,
};
use futures_util::future::BoxFuture;

use super::{Builds, Error, Masker, downloader};

impl Builds {
    /// Completes the spec if the container is a build step.
    pub fn prepare<'a>(
        &'a self,
        pod: &'a v1::Pod,
        spec: &'a mut Spec,
        values: &'a Values,
    ) -> BoxFuture<'a, Result<(), runtime::Error>> {
        Box::pin(async move {
            let step = pod.metadata.as_ref().and_then(|meta| meta.annotations.get(STEP_ANNOTATION));
            let Some(step) = step.filter(|_| spec.container == STEP_CONTAINER) else {
                return Ok(());
            };
            let prepared = self.prepare_step(step, spec, values).await;
            prepared
                .map_err(|error| runtime::Error::sandbox(Reason::InvalidSpec, error.to_string()))
        })
    }

    async fn prepare_step(
        &self,
        step: &str,
        spec: &mut Spec,
        values: &Values,
    ) -> Result<(), Error> {
        let pod_uid = spec.id.pod_uid();
        let mut secrets = Vec::new();
        let mut caches = Vec::new();
        let operation: Operation = serde_json::from_str(step)?;
        match (&operation, &mut spec.workload) {
            (Operation::Run(run), Workload::Container(container)) => {
                if let (LONG_COMMAND, [program, args @ ..]) = (&*spec.program, &run.args[..]) {
                    spec.program = escape(program);
                    spec.args = args.iter().map(|arg| escape(arg)).collect();
                }
                for mount in &run.mounts {
                    self.fill(&spec.namespace, mount, container).await?;
                }
                secrets = secret_values(run, container, values)?;
                caches = self.add_caches(&spec.namespace, run, container)?;
            }
            (Operation::Copy(copy), _) => downloader::install(copy, spec)?,
            _ => {}
        }
        if let Workload::Container(container) = &mut spec.workload {
            caches.extend(self.add_export_volume(&spec.namespace, &pod_uid, container));
        }
        self.index.set_build_secrets(&pod_uid, Masker::new(&secrets)?);
        self.acquire_caches(&spec.namespace, &pod_uid, &caches).await
    }

    async fn fill(
        &self,
        namespace: &str,
        mount: &Mount,
        container: &mut Container,
    ) -> Result<(), Error> {
        match mount {
            Mount::Bind { target, from, source, .. } => {
                let image = match from {
                    Source::Image(image) => Some(
                        self.fetch_snapshot(namespace, image, &container.pull_credentials).await?,
                    ),
                    _ => None,
                };
                let volume = volume_at(container, target)?;
                let dir = unused_path(&volume.source);
                volume.source = self.images.copy_for_mount(image, source.into(), dir).await?;
            }
            Mount::Script { target, content } => {
                let volume = volume_at(container, target)?;
                volume.source = unused_path(&volume.source);
                fs::write(&volume.source, content)?;
                fs::set_permissions(&volume.source, Permissions::from_mode(0o755))?;
            }
            Mount::Secret { target: Some(target), access, .. } => {
                set_access(&secret_file(container, target)?, *access)?;
            }
            Mount::Secret { .. } | Mount::Cache { .. } | Mount::Tmpfs { .. } => {}
        }
        Ok(())
    }
}

fn secret_values(
    run: &Run,
    container: &mut Container,
    values: &Values,
) -> Result<Vec<Vec<u8>>, Error> {
    let mut secrets = Vec::new();
    for mount in &run.mounts {
        let Mount::Secret { target, env, .. } = mount else { continue };
        if let Some(target) = target {
            secrets.push(fs::read(secret_file(container, target)?)?);
        }
        let variable = values.iter().find(|(name, _)| Some(*name) == env.as_ref());
        secrets.extend(variable.map(|(_, value)| value.clone().into_bytes()));
    }
    Ok(secrets)
}

/// The file in a secret volume, which no container can write to.
fn secret_file(container: &mut Container, target: &str) -> Result<PathBuf, Error> {
    volume_at(container, target).map(|volume| volume.source.join(&volume.sub_path))
}

/// A path that neither an earlier attempt nor a container has created.
fn unused_path(volume: &Path) -> PathBuf {
    volume.join(format!("{:016x}", rand::random::<u64>()))
}

pub(super) fn volume_at<'a>(
    container: &'a mut Container,
    target: &str,
) -> Result<&'a mut container::Mount, Error> {
    let mut mounts = container.mounts.iter_mut().filter(|mount| mount.target == Path::new(target));
    match (mounts.next(), mounts.next()) {
        (Some(mount), None) => Ok(mount),
        _ => Err(Error::Other("each --mount needs a target of its own")),
    }
}

pub(super) fn set_access(path: &Path, access: Access) -> io::Result<()> {
    // The files of a rootless agent always belong to the container's root.
    if rustix::process::geteuid().is_root() {
        chown(path, Some(access.uid), Some(access.gid))?;
    }
    fs::set_permissions(path, Permissions::from_mode(access.mode & 0o1777))
}
