//! `bossctl cp`: files between this machine and a pod's sandbox. The archive is made and read here on a thread of its own.

use std::{io, path::PathBuf};

use boss_base::{
    archive::{self, Joined, Messages, Place, Totals},
    tasks::Tasks,
};
use boss_client::{Copy, Error};
use boss_proto::v1::{self, copy_response::Body as Answer};
use bytes::Bytes;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};

use crate::{
    args::cp::{Cp, Location},
    failure::{Exit, Failure},
    session::Session,
    terminal,
};

/// Messages between the archive and the cluster.
const MESSAGES_MAX: usize = 4;

pub(super) async fn run(args: Cp, session: &Session) -> Result<Exit, Failure> {
    let Cp { source, target, container, follow_link: _ } = args;
    let start = |pod: String, path: String, into_pod, contents| v1::CopyStart {
        namespace: session.namespace.clone(),
        name: pod,
        container,
        path,
        into_pod,
        contents,
    };
    let (start, here) = match (source, target) {
        (Location::Pod { pod, path }, here @ (Location::Here(_) | Location::Stream)) => {
            (start(pod, path, false, false), here)
        }
        (here @ (Location::Here(_) | Location::Stream), Location::Pod { pod, path }) => {
            let is_stream = here == Location::Stream;
            (start(pod, path, true, is_stream), here)
        }
        (Location::Pod { .. }, Location::Pod { .. }) => {
            let next =
                "copy it to this machine first, or pipe it: bossctl cp a:/x - | bossctl cp - b:/x";
            return Err(Failure::bad_input("cannot copy", "both ends are in pods").or_next(next));
        }
        _ => {
            let next = "write POD:PATH for the one that is in a pod";
            return Err(Failure::bad_input("cannot copy", "neither end is in a pod").or_next(next));
        }
    };
    let what = format!("cannot copy {}:{}", start.name, start.path);
    let into_pod = start.into_pod;
    let copy = terminal::waiting("asking", session.client.copy(start)).await;
    let copy = copy.map_err(|error| Failure::from_client(&*what, &error))?;
    let copied = match (into_pod, here) {
        (false, Location::Here(target)) => receive(copy, target).await,
        (false, _) => print(copy).await,
        (true, Location::Here(source)) => send(copy, source).await,
        (true, _) => pipe(copy).await,
    };
    match copied {
        Ok(skipped) => {
            if skipped > 0 {
                terminal::note(&format!("left out: {skipped} devices, sockets or pipes"));
            }
            Ok(Exit::Ok)
        }
        Err(Stopped::Interrupted) => Ok(Exit::Interrupted),
        Err(Stopped::There(error)) => Err(Failure::from_client(what, &error)),
        Err(Stopped::Here(error)) => Err(Failure::new(Exit::Failed, what, error)),
    }
}

/// Why a copy is not whole.
enum Stopped {
    /// The cluster or the pod.
    There(Error),
    /// This machine.
    Here(archive::Error),
    /// SIGTERM.
    Interrupted,
}

impl From<Error> for Stopped {
    fn from(error: Error) -> Self {
        Self::There(error)
    }
}

fn gave_up<E>(_: E) -> Stopped {
    Stopped::Here(archive::Error::Archive(io::Error::other("the copy was given up")))
}

/// Out of the pod, to standard output.
async fn print(mut copy: Copy) -> Result<u64, Stopped> {
    loop {
        match copy.next().await? {
            Answer::Archive(bytes) => terminal::print_bytes(&bytes),
            Answer::End(end) => return Ok(end.skipped),
        }
    }
}

/// Out of the pod, into files.
async fn receive(mut copy: Copy, target: PathBuf) -> Result<u64, Stopped> {
    // It would end the process before that has removed its temporary files. SIGHUP is left alone, for `nohup`.
    let mut terminate = signal(SignalKind::terminate()).map_err(gave_up)?;
    // Nothing is the end; that there is no more message says that the rest never came.
    let (sender, mut messages) = mpsc::channel::<Option<Bytes>>(MESSAGES_MAX);
    let next = move || {
        let message = messages.blocking_recv();
        message.ok_or_else(|| io::Error::new(io::ErrorKind::UnexpectedEof, "the rest never came"))
    };
    let tasks = Tasks::new();
    let unpacking = tasks
        .run_blocking("unpack", move || archive::unpack(Joined::new(next), &target, Place::Named));
    let receiving = async move {
        loop {
            let answer = tokio::select! {
                answer = copy.next() => answer?,
                _ = terminate.recv() => return Err(Stopped::Interrupted),
            };
            let (message, end) = match answer {
                Answer::Archive(bytes) => (Some(bytes), None),
                Answer::End(end) => (None, Some(end)),
            };
            // Whoever unpacks may have stopped: then that is the error.
            let sent = sender.send(message).await;
            if end.is_some() || sent.is_err() {
                return Ok::<_, Stopped>(end.unwrap_or_default().skipped);
            }
        }
    };
    let (skipped, unpacked) = tokio::join!(receiving, unpacking);
    let skipped = skipped?;
    unpacked.map_err(gave_up)?.map_err(Stopped::Here)?;
    Ok(skipped)
}

/// From files, into the pod.
async fn send(mut copy: Copy, source: PathBuf) -> Result<u64, Stopped> {
    let (sender, mut messages) = mpsc::channel::<Vec<u8>>(MESSAGES_MAX);
    let send = move |message| {
        sender.blocking_send(message).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
    };
    let tasks = Tasks::new();
    let packing = tasks.run_blocking("pack", move || archive::pack(&source, Messages::new(send)));
    let input = copy.input();
    let sending = async move {
        let passing = async {
            while let Some(message) = messages.recv().await {
                if !input.write(message).await {
                    return;
                }
            }
        };
        let (packed, ()) = tokio::join!(packing, passing);
        let Totals { skipped, .. } = packed.map_err(gave_up)?.map_err(Stopped::Here)?;
        input.finish().await;
        Ok::<_, Stopped>(skipped)
    };
    let mut sending = std::pin::pin!(sending);
    let skipped = tokio::select! {
        // What the pod has against it is the reason why it takes no more.
        biased;
        answer = copy.next() => return ended(answer?),
        skipped = &mut sending => skipped?,
    };
    ended(copy.next().await?).map(|there| skipped + there)
}

/// An archive on standard input, into the pod.
async fn pipe(mut copy: Copy) -> Result<u64, Stopped> {
    let (sender, mut read) = mpsc::channel(1);
    // A thread of its own, which may be in a read when the process ends.
    std::thread::spawn(move || super::keyboard::read_input(&sender));
    let mut next = read.recv().await;
    if next.as_deref().is_some_and(is_compressed) {
        let why = "the archive is compressed: let it pass gunzip or its like first";
        return Err(Stopped::Here(archive::Error::Archive(io::Error::other(why))));
    }
    let input = copy.input();
    let sending = async move {
        while let Some(bytes) = next {
            if !input.write(bytes).await {
                break;
            }
            next = read.recv().await;
        }
        input.finish().await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        answer = copy.next() => ended(answer?),
        () = sending => unreachable!("it waits for the answer"),
    }
}

/// By gzip, xz or zstd. An archive begins with the name of a file, and no name begins like these.
fn is_compressed(first: &[u8]) -> bool {
    [&b"\x1f\x8b"[..], b"\xfd7zXZ", b"\x28\xb5\x2f\xfd"].iter().any(|it| first.starts_with(it))
}

fn ended(answer: Answer) -> Result<u64, Stopped> {
    match answer {
        Answer::End(end) => Ok(end.skipped),
        Answer::Archive(_) => Err(gave_up(())),
    }
}
