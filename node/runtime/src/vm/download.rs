//! Downloads disk images from URLs. `boss-node vm download` runs in the pod's network and with the
//! pod's DNS, so that the pod's egress rules apply. The cache holds hard links to the sandboxes'
//! files.

use std::{
    error::Error as StdError,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use boss_base::{
    clock::{Clock, SystemClock},
    files::create_private_directory,
    http_client::{self, Builder, Client},
    tls::{Trust, system_ca_bundle},
};
use boss_node_host::{
    disk::{ADVICE, Ledger},
    pressure::lacking_bytes,
};
use boss_node_images::{redirect, snapshot_digest};
use boss_proto::intent::Reason;
use boss_sandbox::container::Artifact;
use bytes::Bytes;
use http::{Request, Response, Uri, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use nix::sched::{CloneFlags, setns, unshare};
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use serde::{Deserialize, Serialize};

use super::{create_failed, helper};
use crate::{Error, Resources, WaitReason};

const REDIRECTS_MAX: usize = 5;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for which an unused image stays in the cache.
const UNUSED_SECONDS_MAX: i64 = 3_600;
/// The room that the agent keeps free ahead of a download, whose size it does not know.
const ROOM_BYTES: u64 = 128 << 20;
const ROOM_INTERVAL: Duration = Duration::from_millis(250);

/// The downloaded disk images of a node.
pub(super) struct Downloads {
    pub(super) dir: PathBuf,
    /// The `boss-node` binary.
    pub(super) program: PathBuf,
}

/// A sandbox's request for a disk image.
pub(super) struct ImageRequest<'a> {
    pub(super) artifact: &'a Artifact,
    /// The pod's namespace. It is part of the cache key, because knowing a digest must not give
    /// other tenants access to the image.
    pub(super) namespace: &'a str,
    pub(super) bytes_max: u64,
    pub(super) ledger: &'a Ledger,
}

impl Downloads {
    /// Links the image into the sandbox's directory `dir`, downloading it if it is not cached, and
    /// returns its path.
    pub(super) async fn link(
        &self,
        request: ImageRequest<'_>,
        resources: &Resources,
        dir: &Path,
    ) -> Result<PathBuf, Error> {
        let Artifact { uri, digest, .. } = request.artifact;
        let digest = digest.to_ascii_lowercase();
        let key = snapshot_digest(format!("{digest} in {}", request.namespace).as_bytes());
        let entry = self.dir.join(key.as_str().replace(':', "-"));
        // The file name determines the format, unless the pod specifies one.
        let is_qcow2 = uri.split('?').next().is_some_and(|path| path.ends_with(".qcow2"));
        let file = dir.join(if is_qcow2 { "image.qcow2" } else { "image" });
        let _ = fs::remove_file(&file);
        if fs::hard_link(&entry, &file).is_ok() {
            return Ok(file);
        }
        let Some(network) = &resources.network else {
            let message = "a pod without a network cannot download its disk image";
            return Err(Error::sandbox(Reason::InvalidSpec, message));
        };
        let etc_files =
            resources.etc_files.iter().map(|file| (file.name.into(), file.content.clone()));
        let job = Job {
            url: uri.clone(),
            digest,
            bytes_max: request.bytes_max,
            file: file.clone(),
            network: network.namespace.clone(),
            etc_files: etc_files.collect(),
            authorities: system_ca_bundle(),
        };
        let make_room = async {
            loop {
                // The download itself fails if the room does not suffice.
                let _ = request.ledger.ensure(dir, ROOM_BYTES).await;
                tokio::time::sleep(ROOM_INTERVAL).await;
            }
        };
        let downloaded = tokio::select! {
            downloaded = helper::call::<()>(&self.program, helper::DOWNLOAD, &job) => downloaded,
            never = make_room => never,
        };
        if let Err(error) = downloaded {
            let _ = fs::remove_file(&file);
            let reason = Reason::ArtifactFetchFailed;
            let message = format!("cannot download the disk image: {error}");
            return Err(Error::Waiting(WaitReason::new(reason, reason.as_str(), message)));
        }
        create_private_directory(&self.dir).map_err(create_failed)?;
        // Another pod may have cached the image first.
        let _ = fs::hard_link(&file, entry);
        Ok(file)
    }
}

/// Removes images that no sandbox has used for a while. Images of stopped pods stay: their overlays
/// need them, and the URL may no longer serve them. Blocks.
pub(super) fn sweep(dir: &Path) {
    let now = SystemClock.unix_seconds().cast_signed();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        // Removing a link updates the ctime.
        let is_unused = |metadata: fs::Metadata| {
            metadata.nlink() == 1 && now - metadata.ctime() > UNUSED_SECONDS_MAX
        };
        if entry.metadata().is_ok_and(is_unused) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// The input of `boss-node vm download`.
#[derive(Serialize, Deserialize)]
pub(super) struct Job {
    url: String,
    digest: String,
    bytes_max: u64,
    file: PathBuf,
    /// The pod's network namespace file.
    network: PathBuf,
    etc_files: Vec<(String, String)>,
    /// The file with the node's CA certificates.
    authorities: Option<PathBuf>,
}

impl Job {
    /// Downloads the image. The process must be single-threaded, and stays in the pod's network
    /// namespace.
    pub(super) async fn perform(self) -> io::Result<()> {
        let http = Builder::new(Trust::file_or_system(self.authorities.as_deref())?).build();
        let mut file = File::create(&self.file)?;
        self.enter_network()?;
        let mut body = get(&http, self.url.parse::<Uri>().map_err(root_cause)?).await?.into_body();
        let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
        let mut bytes = 0;
        while let Some(frame) = with_idle_timeout(body.frame()).await? {
            let data = frame.map_err(root_cause)?.into_data().unwrap_or_default();
            bytes += data.len() as u64;
            if bytes > self.bytes_max {
                let gib = self.bytes_max >> 30;
                let hint = "raise resources.limits.disk";
                return Err(io::Error::other(format!(
                    "the image is larger than {gib} GiB: {hint}"
                )));
            }
            if lacking_bytes(&self.file, data.len() as u64) > 0 {
                return Err(io::Error::other(format!("the node's disk is full: {ADVICE}")));
            }
            hash.update(&data);
            file.write_all(&data)?;
        }
        let hex: String = hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        if format!("sha256:{hex}") != self.digest {
            let problem = format!("its digest is sha256:{hex}, not {}", self.digest);
            return Err(io::Error::other(problem));
        }
        file.sync_all()
    }

    fn enter_network(&self) -> io::Result<()> {
        setns(File::open(&self.network)?, CloneFlags::CLONE_NEWNET)?;
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
        mount("tmpfs", "/etc", "tmpfs", MountFlags::NOSUID, c"mode=755")?;
        for (name, content) in &self.etc_files {
            fs::write(Path::new("/etc").join(name), content)?;
        }
        fs::write("/etc/nsswitch.conf", "hosts: files dns\n")
    }
}

/// Sends a GET request and follows redirects until a response is successful.
async fn get(http: &Client, mut url: Uri) -> io::Result<Response<Incoming>> {
    for _ in 0..=REDIRECTS_MAX {
        let request = Request::get(url.clone()).header(header::USER_AGENT, "boss-node");
        let request = request.body(http_client::body(Bytes::new())).map_err(root_cause)?;
        let response = with_idle_timeout(http.send(request)).await?.map_err(root_cause)?;
        let status = response.status();
        let location = response.headers().get(header::LOCATION).filter(|_| status.is_redirection());
        let next = match location.and_then(|value| value.to_str().ok()) {
            Some(location) => redirect::resolve(&url.to_string(), location),
            None if status.is_success() => return Ok(response),
            None => return Err(io::Error::other(format!("the server responded with {status}"))),
        };
        url = next.parse::<Uri>().map_err(root_cause)?;
    }
    Err(io::Error::other(format!("more than {REDIRECTS_MAX} redirects")))
}

async fn with_idle_timeout<T>(step: impl Future<Output = T>) -> io::Result<T> {
    let seconds = IDLE_TIMEOUT.as_secs();
    let timed_out = |_| io::Error::other(format!("the server has not responded for {seconds} s"));
    tokio::time::timeout(IDLE_TIMEOUT, step).await.map_err(timed_out)
}

/// Converts an error to its root cause, which is the most informative.
fn root_cause<E: StdError + 'static>(error: E) -> io::Error {
    io::Error::other(http_client::Error::of(&error))
}
