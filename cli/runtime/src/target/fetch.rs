//! Helpers that fetch a pod and extract it from an API object.

use boss_proto::{
    key::Key,
    v1::{self, object::Body},
};

use super::get;
use crate::{failure::Failure, session::Session};

/// Fetches the current state of a pod.
pub(super) async fn fetch_pod(key: &Key, session: &Session) -> Result<v1::Pod, Failure> {
    Ok(pod_of(&get::fetch(key, session).await?).cloned().unwrap_or_default())
}

/// Returns the object as a pod, if it is one.
pub(super) fn pod_of(object: &v1::Object) -> Option<&v1::Pod> {
    match &object.body {
        Some(Body::Pod(pod)) => Some(pod),
        _ => None,
    }
}
