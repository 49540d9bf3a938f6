//! Gets single objects from the servers.

use boss_client::Read;
use boss_proto::{key::Key, object::Resource, v1};

use crate::{Failure, Session};

/// Gets one object with a linearizable read.
pub async fn fetch(key: &Key, session: &Session) -> Result<v1::Object, Failure> {
    fetch_at(key, Read::Linearizable, session).await
}

/// Gets one object with the consistency, or at the revision, that `read` specifies.
pub async fn fetch_at(key: &Key, read: Read, session: &Session) -> Result<v1::Object, Failure> {
    let result = session.client.get_at(key, read).await;
    result.map_err(|error| Failure::from_client(format!("cannot get {key}"), &error))
}

/// Fetches the current state of a pod.
pub async fn fetch_pod(key: &Key, session: &Session) -> Result<v1::Pod, Failure> {
    Ok(v1::Pod::try_from_object(fetch(key, session).await?).unwrap_or_default())
}
