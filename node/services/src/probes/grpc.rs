//! Probes a container with the gRPC health protocol.

use std::{
    io,
    net::SocketAddr,
    sync::{Mutex, PoisonError},
};

use boss_node_runtime::guest::Connection;
use http::Uri;
use hyper_util::rt::TokioIo;
use tonic::transport::Endpoint;
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use super::error::Error;

pub(super) async fn check(
    stream: Connection,
    peer: SocketAddr,
    service: &str,
) -> Result<(), Error> {
    let endpoint = Endpoint::try_from(format!("http://{peer}")).map_err(Error::Endpoint)?;
    // The connector hands out the one existing connection.
    let stream = Mutex::new(Some(stream));
    let connector = tower::service_fn(move |_: Uri| {
        let stream = stream.lock().unwrap_or_else(PoisonError::into_inner).take();
        let not_connected = || io::Error::from(io::ErrorKind::NotConnected);
        std::future::ready(stream.map(TokioIo::new).ok_or_else(not_connected))
    });
    let connected = endpoint.connect_with_connector(connector).await;
    let channel = connected.map_err(Error::GrpcConnect)?;
    let request = HealthCheckRequest { service: service.to_owned() };
    match HealthClient::new(channel).check(request).await {
        Ok(response) => match response.into_inner().status() {
            ServingStatus::Serving => Ok(()),
            other => Err(Error::NotServing(other.as_str_name())),
        },
        Err(status) => {
            Err(Error::GrpcStatus { code: status.code(), message: status.message().to_owned() })
        }
    }
}
