//! The guest of a provider that runs nothing.

use std::{io, net::SocketAddr};

use bytes::Bytes;
use futures_util::{future::BoxFuture, stream::BoxStream};
use tokio::sync::mpsc;

use super::{
    Connection, Control, DialError, Error, Guest, Io, Listener, Open, Outcome, Place, Query,
    Record, Totals, Usage,
};

/// A guest that rejects every request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NoGuest;

impl Guest for NoGuest {
    fn open<'a>(&'a self, _request: Open, _io: Io<'a>) -> BoxFuture<'a, Result<Outcome, Error>> {
        Box::pin(async { Err(Error::NotRunning) })
    }

    fn processes(&self, _query: Query) -> BoxFuture<'_, Result<Vec<Record>, Error>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn control(&self, _control: Control) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Err(Error::NotRunning) })
    }

    fn hang_up<'a>(&'a self, _id: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async { Err(Error::NotRunning) })
    }

    fn signal(&self, _number: i32) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Err(Error::NotRunning) })
    }

    fn dial(&self, _address: SocketAddr) -> BoxFuture<'_, Result<Connection, DialError>> {
        Box::pin(async { Err(DialError::NotRunning) })
    }

    fn listen(&self, _port: u16) -> BoxFuture<'_, Result<Listener, DialError>> {
        Box::pin(async { Err(DialError::NotRunning) })
    }

    fn pack<'a>(
        &'a self,
        _path: &'a str,
        _archive: mpsc::Sender<Bytes>,
    ) -> BoxFuture<'a, Result<Totals, Error>> {
        Box::pin(async { Err(Error::NotStarted) })
    }

    fn unpack<'a>(
        &'a self,
        _path: &'a str,
        _place: Place,
        _archive: BoxStream<'a, io::Result<Bytes>>,
    ) -> BoxFuture<'a, Result<Totals, Error>> {
        Box::pin(async { Err(Error::NotStarted) })
    }

    fn files(&self, _request: Bytes) -> BoxFuture<'_, Result<Connection, Error>> {
        Box::pin(async { Err(Error::NotStarted) })
    }

    fn usage(&self) -> BoxFuture<'_, Result<Usage, Error>> {
        Box::pin(async { Err(Error::NotRunning) })
    }
}
