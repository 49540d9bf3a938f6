//! Tags and checks RPCs between servers with the cluster's incarnation. A server from before a
//! restore may still be running, and what it forwards was decided on state that no longer exists.

use boss_raft::{
    Handle,
    network::{INCARNATION_HEADER, read_incarnation},
};
use boss_server_access::error::Error;
use http::HeaderMap;
use tonic::{Request, Status, service::Interceptor};

/// An interceptor that adds this server's incarnation to each outgoing request.
#[derive(Clone)]
pub struct IncarnationInterceptor(pub(super) Handle);

impl Interceptor for IncarnationInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        // A server without state has no incarnation yet.
        if let Some(incarnation) = self.0.incarnation() {
            let text = incarnation.to_string().parse().expect("hexadecimal digits are ASCII");
            request.metadata_mut().insert(INCARNATION_HEADER, text);
        }
        Ok(request)
    }
}

/// Rejects a request from a different incarnation than this server's.
pub fn check_incarnation(raft: &Handle, headers: &HeaderMap) -> Result<(), Error> {
    let Some(header) = headers.get(INCARNATION_HEADER) else { return Ok(()) };
    let parsed = header.to_str().ok().and_then(read_incarnation);
    let received = parsed
        .ok_or_else(|| Error::invalid(INCARNATION_HEADER, "is not a valid incarnation", ""))?;
    match raft.incarnation() {
        Some(expected) if expected != received => Err(Error::Precondition(format!(
            "the request is from incarnation {received} of the cluster; this server belongs to {expected} after a restore"
        ))),
        _ => Ok(()),
    }
}
