//! Reverse port forwarding: a port on the loopback interface of sandboxes leads to this program.
//!
//! # Examples
//! ```no_run
//! # async fn example(client: &boss_client::Client) -> Result<(), boss_client::sandbox::Error> {
//! use boss_client::reverse::ReverseEvent;
//!
//! let mut listener = client.listen("default", "job=train", 8000).await?;
//! loop {
//!     if let ReverseEvent::Connection(incoming) = listener.next().await?
//!         && let Ok(_stream) = incoming.accept().await
//!     {
//!         println!("{} has connected", incoming.name);
//!     }
//! }
//! # }
//! ```

mod mapping;

use std::{sync::Arc, time::Duration};

use boss_base::backoff::Backoff;
use boss_proto::v1::{self, pods_client::PodsClient, port_forward_request::Body};
use futures_util::future::BoxFuture;
use tonic::{Request, Streaming};

pub use self::mapping::Mapping;
use crate::{
    Client, Error as ApiError,
    sandbox::{Error, PortStream},
    servers::Usage,
};

const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

type Events = Box<Streaming<v1::ReverseForwardEvent>>;

/// A handle to a forward. It does not keep the forward open.
#[derive(Clone)]
pub struct ReverseForward(Arc<(Client, v1::ReverseForwardRequest)>);

/// The receiving end of a forward. Dropping it closes the port, but not the accepted connections.
pub struct ReverseListener {
    forward: ReverseForward,
    events: Option<Events>,
}

/// An event of a [`ReverseListener`].
pub enum ReverseEvent {
    /// A sandbox has connected. The event is repeated until the connection is accepted.
    Connection(Incoming),
    /// A pod cannot listen, for example because the port is in use. Its node keeps trying.
    Problem {
        /// The pod's name.
        name: String,
        /// The reason, which may come from the sandbox.
        problem: String,
    },
}

/// A connection that waits to be accepted.
pub struct Incoming {
    /// The name of the pod that has connected.
    pub name: String,
    /// Its sandbox id.
    pub sandbox_id: String,
    number: u64,
    forward: ReverseForward,
}

/// The forwards of a program that marks its pods with a label.
#[derive(Clone, Default)]
pub struct LabelledForwards {
    /// The label that the forwards select, if there are any.
    pub label: Option<(String, String)>,
    /// One forward for each port.
    pub forwards: Vec<ReverseForward>,
}

impl LabelledForwards {
    /// Waits until the pod listens on all ports that it can. The listeners report the others.
    pub async fn ready(&self, name: &str) {
        for forward in &self.forwards {
            if forward.ready(name).await.is_err_and(|error| error.is_transient()) {
                break;
            }
        }
    }
}

impl Client {
    /// Listens on a port of 127.0.0.1 in all pods that match a label selector, now or later.
    pub async fn listen(
        &self,
        namespace: &str,
        selector: &str,
        port: u16,
    ) -> Result<ReverseListener, Error> {
        let request = v1::ReverseForwardRequest {
            namespace: namespace.to_owned(),
            label_selector: selector.to_owned(),
            port: port.into(),
            ..Default::default()
        };
        ReverseListener::open(self, request).await
    }
}

impl ReverseForward {
    /// The port in the sandboxes.
    #[must_use]
    pub fn port(&self) -> u32 {
        self.0.1.port
    }

    /// Returns once the pod listens, if it is selected and running. Wakes the pod.
    pub async fn ready(&self, name: &str) -> Result<(), Error> {
        let name = name.to_owned();
        let request = v1::ReverseForwardRequest { name, confirm: true, ..self.0.1.clone() };
        self.call(request).await.map(drop)
    }

    /// Starts a call, and retries during an outage until the client's deadline.
    fn call(&self, message: v1::ReverseForwardRequest) -> BoxFuture<'_, Result<Events, Error>> {
        let client = &self.0.0;
        Box::pin(async move {
            let deadline = client.clock().boottime().saturating_add(client.overall_deadline());
            let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
            loop {
                let send = |connection, request: Request<_>| {
                    let request = request.map(|_| message.clone());
                    async move { PodsClient::new(connection).reverse_forward(request).await }
                };
                let error = match client.open_bidi_on(Usage::Receiving, None, (), send).await {
                    Ok(stream) => return Ok(Box::new(stream.responses)),
                    Err(error) => Error::from(error),
                };
                if !error.is_transient() || client.clock().boottime() >= deadline {
                    return Err(error);
                }
                tokio::time::sleep(backoff.next_delay(&**client.clock())).await;
            }
        })
    }
}

impl ReverseListener {
    pub(crate) async fn open(
        client: &Client,
        mut request: v1::ReverseForwardRequest,
    ) -> Result<Self, Error> {
        let clock = client.clock();
        request.id = format!("{:016x}{:016x}", clock.random_u64(), clock.random_u64());
        let forward = ReverseForward(Arc::new((client.clone(), request.clone())));
        let events = Some(forward.call(request).await?);
        Ok(Self { forward, events })
    }

    /// Returns a handle to the forward.
    #[must_use]
    pub fn forward(&self) -> ReverseForward {
        self.forward.clone()
    }

    /// Waits for the next event, and reconnects after any outage. Cancel-safe.
    ///
    /// # Errors
    /// [`Error::PermissionDenied`] after a revocation; [`Error::NotFound`] once the sandbox of
    /// [`Sandbox::listen`](crate::Sandbox::listen) is deleted.
    pub async fn next(&mut self) -> Result<ReverseEvent, Error> {
        loop {
            let Some(events) = &mut self.events else {
                tokio::time::sleep(BACKOFF_MIN).await;
                match self.forward.call(self.forward.0.1.clone()).await {
                    Ok(events) => self.events = Some(events),
                    Err(error @ (Error::PermissionDenied(_) | Error::NotFound(_))) => {
                        return Err(error);
                    }
                    Err(_) => tokio::time::sleep(BACKOFF_MAX).await,
                }
                continue;
            };
            match events.message().await.map_err(|status| ApiError::from_status(&status)) {
                Ok(Some(v1::ReverseForwardEvent { name, sandbox_id, connection, problem })) => {
                    if connection != 0 {
                        let forward = self.forward();
                        let incoming = Incoming { name, sandbox_id, number: connection, forward };
                        return Ok(ReverseEvent::Connection(incoming));
                    }
                    if !problem.is_empty() {
                        return Ok(ReverseEvent::Problem { name, problem });
                    }
                }
                Err(error @ ApiError::NotFound(_)) => return Err(error.into()),
                Ok(None) | Err(_) => self.events = None,
            }
        }
    }
}

impl Incoming {
    /// Accepts the connection. To reject it, drop the result.
    ///
    /// # Errors
    /// [`Error::PortClosed`] if it has been accepted before. No error affects the listener.
    pub async fn accept(&self) -> Result<PortStream, Error> {
        let (client, request) = &*self.forward.0;
        let accept = Body::Accept(v1::ReverseConnection {
            namespace: request.namespace.clone(),
            name: self.name.clone(),
            port: request.port,
            id: request.id.clone(),
            connection: self.number,
        });
        let client = client.with_pod_uid(&self.sandbox_id.as_str().into());
        Ok(PortStream::new(client.open_port(accept).await?))
    }
}
