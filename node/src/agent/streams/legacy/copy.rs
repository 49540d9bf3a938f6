//! The copy stream of servers of 0.3.0: a tar archive into a container or out of it.

use std::io;

use boss_proto::{
    streams::Copy,
    v1::{self, copy_request::Body as Request, copy_response::Body as Response},
};
use futures_util::{StreamExt, stream};
use tokio::sync::mpsc;

use crate::{
    agent::streams::{
        guest::{Error, chunks},
        router::ContainerStream,
    },
    runtime::guest::{self, Guest, Place, Totals},
};

pub(super) type CopyStream = ContainerStream<Copy>;

impl CopyStream {
    /// Copies and reports the totals. Dropping the future leaves no partial file.
    pub(super) async fn run(mut self) -> Result<(), Error> {
        let guest = self.sandbox.guest();
        let copied =
            if self.start.into_pod { self.unpack(&*guest).await } else { self.pack(&*guest).await };
        let Totals { entries, bytes, skipped } =
            copied.map_err(|error| Error::from_guest(&self.sandbox.container, error))?;
        self.send(Response::End(v1::CopyEnd { entries, bytes, skipped })).await;
        Ok(())
    }

    async fn unpack(&mut self, guest: &dyn Guest) -> Result<Totals, guest::Error> {
        let archive = stream::try_unfold(&mut self.input, |requests| async move {
            match requests.next().await.and_then(|request| request.body) {
                Some(Request::Archive(bytes)) => Ok(Some((bytes, requests))),
                Some(Request::End(_)) => Ok(None),
                Some(Request::Start(_)) | None => Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "the sender disconnected before the end of the archive",
                )),
            }
        });
        let place = if self.start.contents { Place::Inside } else { Place::Named };
        guest.unpack(&self.start.path, place, archive.boxed()).await
    }

    async fn pack(&self, guest: &dyn Guest) -> Result<Totals, guest::Error> {
        let (archive, mut received) = mpsc::channel(1);
        let forwarding = async {
            while let Some(bytes) = received.recv().await {
                for chunk in chunks(bytes) {
                    self.send(Response::Archive(chunk)).await;
                }
            }
        };
        tokio::join!(guest.pack(&self.start.path, archive), forwarding).0
    }

    /// A failed send is ignored: if the caller has gone, the whole stream is dropped.
    async fn send(&self, body: Response) {
        let _ = self.output.send(&v1::CopyResponse { body: Some(body) }).await;
    }
}
