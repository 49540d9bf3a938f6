//! Finds the pod in what the cluster returns. Changes nothing.

use boss_proto::{
    key::Key,
    v1::{self, object::Body},
};

use super::get;
use crate::{failure::Failure, session::Session};

/// The pod of this name, as it is now.
pub(super) async fn fetch_pod(key: &Key, session: &Session) -> Result<v1::Pod, Failure> {
    Ok(pod_of(&get::fetch(key, session).await?).cloned().unwrap_or_default())
}

/// The pod in an object.
pub(super) fn pod_of(object: &v1::Object) -> Option<&v1::Pod> {
    match &object.body {
        Some(Body::Pod(pod)) => Some(pod),
        _ => None,
    }
}
