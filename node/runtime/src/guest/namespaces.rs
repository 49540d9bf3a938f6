//! The guest of a sandbox whose processes run on the node's kernel. Its monitor starts commands; connections and copies enter
//! its namespaces.

mod copy;
mod dial;
mod files;
mod legacy;
mod monitor;
mod process;
mod replay;
mod stored;
mod usage;

use std::{io, net::SocketAddr, path::PathBuf};

use boss_sandbox::control::{Feature, Request};
use bytes::Bytes;
use futures_util::{future::BoxFuture, stream::BoxStream};
use tokio::sync::mpsc;

pub use self::dial::listen_in;
use self::monitor::Monitor;
use super::{
    Connection, Control, DialError, Error, Guest, Io, Listener, Open, Outcome, Place, Query,
    Record, Totals, Usage,
};

/// The guest of a process or container under a monitor.
#[derive(Debug, Clone)]
pub struct NamespaceGuest {
    monitor: Monitor,
    helper: PathBuf,
}

impl NamespaceGuest {
    /// Creates the guest of the sandbox in `dir`. `helper` is the `boss-node` binary, which copies
    /// files, and creates sockets for a rootless agent.
    #[must_use]
    pub fn new(dir: PathBuf, helper: PathBuf) -> Self {
        Self { monitor: Monitor { dir }, helper }
    }

    fn copier(&self) -> copy::Copier<'_> {
        copy::Copier { monitor: &self.monitor, helper: &self.helper }
    }
}

impl Guest for NamespaceGuest {
    fn open<'a>(&'a self, request: Open, io: Io<'a>) -> BoxFuture<'a, Result<Outcome, Error>> {
        Box::pin(process::open(&self.monitor, request, io))
    }

    fn processes(&self, query: Query) -> BoxFuture<'_, Result<Vec<Record>, Error>> {
        Box::pin(process::list(&self.monitor, query))
    }

    fn control(&self, control: Control) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(process::control(&self.monitor, control))
    }

    fn hang_up<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.monitor.notify(Request::HangUp { session: id.to_owned() }, Feature::Sessions))
    }

    fn signal(&self, number: i32) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.monitor.notify(Request::Signal { number }, Feature::Attach))
    }

    fn dial(&self, address: SocketAddr) -> BoxFuture<'_, Result<Connection, DialError>> {
        Box::pin(dial::connect(&self.monitor, &self.helper, address))
    }

    fn listen(&self, port: u16) -> BoxFuture<'_, Result<Listener, DialError>> {
        Box::pin(dial::listen(&self.monitor, &self.helper, port))
    }

    fn pack<'a>(
        &'a self,
        path: &'a str,
        archive: mpsc::Sender<Bytes>,
    ) -> BoxFuture<'a, Result<Totals, Error>> {
        Box::pin(self.copier().pack(path, archive))
    }

    fn unpack<'a>(
        &'a self,
        path: &'a str,
        place: Place,
        archive: BoxStream<'a, io::Result<Bytes>>,
    ) -> BoxFuture<'a, Result<Totals, Error>> {
        Box::pin(self.copier().unpack(path, place, archive))
    }

    fn files(&self, request: Bytes) -> BoxFuture<'_, Result<Connection, Error>> {
        Box::pin(files::open(self.copier(), request))
    }

    fn usage(&self) -> BoxFuture<'_, Result<Usage, Error>> {
        Box::pin(usage::read(&self.monitor))
    }
}
