//! `bossctl cp`: copies files between this machine and a pod's sandbox.

use std::{io, path::PathBuf};

use boss_base::archive;
use boss_client::{
    Sandbox,
    sandbox::{Download, Error, Place, Totals, Upload},
};
use bossctl_args::{Cp, Location};
use bossctl_runtime::{Exit, Failure, Session, terminal};
use futures_util::{StreamExt, stream};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};

pub(super) async fn run(args: Cp, session: &Session) -> Result<Exit, Failure> {
    let Cp { source, target, container, follow_link: _ } = args;
    let (pod, path, local, into_pod) = match (source, target) {
        (Location::Pod { pod, path }, local @ (Location::Local(_) | Location::Stream)) => {
            (pod, path, local, false)
        }
        (local @ (Location::Local(_) | Location::Stream), Location::Pod { pod, path }) => {
            (pod, path, local, true)
        }
        (Location::Pod { .. }, Location::Pod { .. }) => {
            let hint =
                "copy it to this machine first, or pipe it: bossctl cp a:/x - | bossctl cp - b:/x";
            return Err(Failure::bad_input(
                "cannot copy",
                "the source and the destination are both in pods",
            )
            .with_hint(hint));
        }
        _ => {
            let hint = "specify a path in a pod as POD:PATH";
            return Err(Failure::bad_input(
                "cannot copy",
                "either the source or the destination must be in a pod",
            )
            .with_hint(hint));
        }
    };
    let sandbox = session.sandbox(&pod).container(container);
    let copied = if into_pod {
        copy_in(local, &sandbox, &path).await
    } else {
        copy_out(&sandbox, &path, local).await
    };
    match copied {
        Ok(Totals { skipped, .. }) => {
            if skipped > 0 {
                terminal::note(&format!("skipped {skipped} devices, sockets or pipes"));
            }
            Ok(Exit::Ok)
        }
        Err(Error::Cancelled) => Ok(Exit::Interrupted),
        Err(error) => Err(Failure::from_sandbox(format!("cannot copy {pod}:{path}"), &error)),
    }
}

async fn copy_out(sandbox: &Sandbox, path: &str, target: Location) -> Result<Totals, Error> {
    let mut download = terminal::with_spinner("querying", sandbox.read_archive(path)).await?;
    if let Location::Local(target) = target {
        return unpack(download, target).await;
    }
    while let Some(bytes) = download.next().await? {
        terminal::print_bytes(&bytes);
    }
    Ok(download.totals())
}

async fn unpack(download: Download, target: PathBuf) -> Result<Totals, Error> {
    // Handle SIGTERM, which would otherwise kill the process before it removes its temporary files.
    // SIGHUP is not handled, so that `nohup` works.
    let mut terminate = signal(SignalKind::terminate()).map_err(archive::Error::Archive)?;
    let terminated = async {
        terminate.recv().await;
    };
    download.unpack(target, terminated).await
}

async fn copy_in(source: Location, sandbox: &Sandbox, path: &str) -> Result<Totals, Error> {
    let place = if source == Location::Stream { Place::Inside } else { Place::Named };
    let upload = terminal::with_spinner("querying", sandbox.write_archive(path, place)).await?;
    match source {
        Location::Local(source) => upload.pack(source).await,
        Location::Stream | Location::Pod { .. } => pipe(upload).await,
    }
}

/// Uploads an archive from standard input to the pod.
async fn pipe(upload: Upload) -> Result<Totals, Error> {
    let (sender, mut chunks) = mpsc::channel(1);
    // Use a dedicated thread, because it may still be blocked in a read when the process exits.
    std::thread::spawn(move || super::keyboard::read_input(&sender));
    let first = chunks.recv().await;
    if first.as_deref().is_some_and(is_compressed) {
        let reason = "the archive is compressed: decompress it first, for example with gunzip";
        return Err(archive::Error::Archive(io::Error::other(reason)).into());
    }
    upload.send(stream::iter(first).chain(stream::poll_fn(|cx| chunks.poll_recv(cx)))).await
}

/// Detects gzip, xz and zstd by their magic numbers. A tar archive begins with a file name, and no
/// name begins like these.
fn is_compressed(first: &[u8]) -> bool {
    [&b"\x1f\x8b"[..], b"\xfd7zXZ", b"\x28\xb5\x2f\xfd"]
        .iter()
        .any(|magic| first.starts_with(magic))
}
