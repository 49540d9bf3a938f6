//! Opens a connection to a pod's port through the servers.

mod responses;

use std::{future::poll_fn, sync::Arc};

use boss_proto::{
    key::Key,
    kind::Kind,
    limits::EXEC_MESSAGE_BYTES_MAX,
    streams::FLOW_CONTROL_HEADER,
    v1::{self, pods_client::PodsClient, port_forward_request::Body as RequestBody},
};
use bytes::Bytes;
use futures_util::StreamExt;
use tokio::sync::{Mutex, mpsc};
use tonic::{Request, metadata::MetadataValue};

use self::responses::Responses;
use crate::{Client, Error, bidi_stream::BidiStream, error::Detail};

/// The sending half of a port forward. Dropping it signals end-of-file to the pod, but data in
/// flight is only guaranteed to arrive after [`PortInput::finish`].
pub struct PortInput {
    /// Locked for a whole write, so that only one task at a time waits for credit.
    requests: Mutex<mpsc::Sender<v1::PortForwardRequest>>,
    responses: Arc<Responses>,
}

/// The receiving half of a port forward. The connection closes when both this and the [`PortInput`]
/// are dropped.
pub struct PortOutput(Arc<Responses>);

impl PortInput {
    /// Writes the bytes, waiting for flow-control credit. Returns false once the connection has
    /// closed. Writes also wait while more than 1 MiB of output is unread.
    pub async fn write(&self, bytes: impl Into<Bytes>) -> bool {
        let mut bytes = bytes.into();
        let requests = self.requests.lock().await;
        while !bytes.is_empty() {
            let Ok(slot) = requests.reserve().await else { return false };
            let length = bytes.len().min(EXEC_MESSAGE_BYTES_MAX);
            let credit = poll_fn(|cx| self.responses.poll_credit(cx, length)).await;
            let Some(credit) = credit else { return false };
            slot.send(v1::PortForwardRequest {
                body: Some(RequestBody::Data(bytes.split_to(credit))),
            });
        }
        !requests.is_closed()
    }

    /// Closes the input, and waits until the server has received everything that was written.
    pub async fn finish(&self) {
        let requests = self.requests.lock().await;
        let end = v1::PortForwardRequest { body: Some(RequestBody::End(v1::PortForwardEnd {})) };
        if requests.send(end).await.is_ok() {
            poll_fn(|cx| self.responses.poll_acknowledged(cx)).await;
        }
    }
}

impl PortOutput {
    /// Returns the next bytes, or `None` at end-of-file. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        poll_fn(|cx| self.0.poll_data(cx)).await
    }
}

impl Drop for PortOutput {
    fn drop(&mut self) {
        self.0.discard_data();
    }
}

impl Client {
    /// Connects to a port of a pod, as one of the pod's own processes would. Beyond the connection
    /// limit it fails immediately with [`Error::Overloaded`] and the reason `TOO_MANY_CONNECTIONS`.
    pub async fn port_forward(
        &self,
        start: v1::PortForwardStart,
    ) -> Result<(PortInput, PortOutput), Error> {
        self.open_port(RequestBody::Start(start)).await
    }

    pub(crate) async fn open_port(
        &self,
        first: RequestBody,
    ) -> Result<(PortInput, PortOutput), Error> {
        let pod = match &first {
            RequestBody::Start(start) => Some(Key::new(Kind::Pod, &*start.namespace, &*start.name)),
            _ => None,
        };
        let first = v1::PortForwardRequest { body: Some(first) };
        let send = |connection, mut request: Request<_>| async move {
            let (name, value) = FLOW_CONTROL_HEADER;
            request.metadata_mut().insert(name, MetadataValue::from_static(value));
            PodsClient::new(connection).port_forward(request).await
        };
        let servers = &self.shared().servers;
        let BidiStream { requests, responses: mut messages } =
            self.open_bidi_on(servers.port_forward_usage(), pod.as_ref(), first, send).await?;
        // The first message confirms the connection, or reports that nothing listens on the port.
        let connected = messages.message().await.map_err(|status| Error::from_status(&status))?;
        let connected = connected.ok_or_else(|| {
            Error::Unavailable(Detail::new("the pod closed the connection immediately"))
        })?;
        servers.record_flow_control(connected.credit > 0);
        let responses = Arc::new(Responses::new(messages.boxed(), connected.credit));
        let input = PortInput { requests: Mutex::new(requests), responses: Arc::clone(&responses) };
        Ok((input, PortOutput(responses)))
    }
}
