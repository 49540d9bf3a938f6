//! `Debug` implementations for messages that hold secrets. They show names and sizes in logs and
//! panics, but never values.

use std::fmt;

use crate::{
    encoded::{DeleteResponse, GetResponse, ListResponse, WatchEvent, WriteRequest, WriteResponse},
    peer::v1::{
        Credential, ForwardedOutcome, ForwardedWrite, NumberedWrite, credential::Proof,
        forwarded_outcome::Result as Forwarded,
    },
    v1::{
        ApplyRequest, CreateJoinTokenResponse, CreateTokenResponse, ExchangeTokenRequest,
        JoinNodeRequest, JoinRequest, JoinTokenContents, OpenStream, PatchRequest,
        PullImageRequest, PushSnapshotRequest, Secret, StreamAnswer,
    },
};

/// A redacted value, shown only as its size.
struct Redacted(usize);

impl fmt::Debug for Redacted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{} bytes]", self.0)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sizes = |key: &String, len: usize| (key.clone(), Redacted(len));
        let data: Vec<_> = self.data.iter().map(|(key, value)| sizes(key, value.len())).collect();
        let texts: Vec<_> =
            self.string_data.iter().map(|(key, value)| sizes(key, value.len())).collect();
        f.debug_struct("Secret")
            .field("metadata", &self.metadata)
            .field("type", &self.r#type)
            .field("data", &data)
            .field("string_data", &texts)
            .field("sealed", &self.sealed.as_ref().map(|sealed| &sealed.key_id))
            .finish()
    }
}

impl fmt::Debug for crate::v1::ReviewTokenRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReviewTokenRequest")
            .field("token", &Redacted(self.token.len()))
            .field("audiences", &self.audiences)
            .finish()
    }
}

impl fmt::Debug for crate::v1::PeerGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerGrant").field("node_name", &self.node_name).finish_non_exhaustive()
    }
}

impl fmt::Debug for crate::v1::PrepareImageRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrepareImageRequest").field("image", &self.image).finish_non_exhaustive()
    }
}

impl fmt::Debug for crate::v1::StorageKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StorageKey").field("secret", &Redacted(self.secret.len())).finish()
    }
}

// A stream's secret lets its holder impersonate the node on that stream. The `start` message may
// contain a command line.

impl fmt::Debug for OpenStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenStream")
            .field("stream_id", &self.stream_id)
            .field("secret", &Redacted(self.secret.len()))
            .field("server_id", &self.server_id)
            .field("purpose", &self.start.as_ref().map(|start| &start.purpose))
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for PullImageRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PullImageRequest")
            .field("node_name", &self.node_name)
            .field("image", &self.image)
            .field("docker_config", &Redacted(self.docker_config.len()))
            .finish()
    }
}

impl fmt::Debug for PushSnapshotRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PushSnapshotRequest")
            .field("namespace", &self.namespace)
            .field("name", &self.name)
            .field("image", &self.image)
            .field("docker_config", &Redacted(self.docker_config.len()))
            .finish()
    }
}

impl fmt::Debug for crate::v1::StartBuildRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StartBuildRequest").field("build", &self.build).finish_non_exhaustive()
    }
}

impl fmt::Debug for crate::v1::BaseImageCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BaseImageCall").field("image", &self.image).finish_non_exhaustive()
    }
}

impl fmt::Debug for StreamAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamAnswer")
            .field("stream_id", &self.stream_id)
            .field("secret", &Redacted(self.secret.len()))
            .finish()
    }
}

impl fmt::Debug for CreateTokenResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CreateTokenResponse")
            .field("token", &Redacted(self.token.len()))
            .field("token_id", &self.token_id)
            .field("expires_at", &self.expires_at)
            .finish()
    }
}

impl fmt::Debug for ExchangeTokenRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExchangeTokenRequest")
            .field("id_token", &Redacted(self.id_token.len()))
            .field("nonce", &Redacted(self.nonce.len()))
            .field("lifetime_seconds", &self.lifetime_seconds)
            .finish()
    }
}

// The secret of an unused join token lets its holder become a server or a node.

impl fmt::Debug for CreateJoinTokenResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CreateJoinTokenResponse")
            .field("token", &Redacted(self.token.len()))
            .field("description", &self.description)
            .finish()
    }
}

impl fmt::Debug for JoinTokenContents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinTokenContents")
            .field("cluster_id", &self.cluster_id)
            .field("servers", &self.servers)
            .field("token_id", &self.token_id)
            .field("secret", &Redacted(self.secret.len()))
            .field("node_name", &self.node_name)
            .field("for_nodes", &self.for_nodes)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for JoinRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinRequest")
            .field("token_id", &self.token_id)
            .field("secret", &Redacted(self.secret.len()))
            .field("certificate_request", &Redacted(self.certificate_request.len()))
            .field("name", &self.name)
            .field("peer_address", &self.peer_address)
            .field("api_address", &self.api_address)
            .field("cluster_id", &self.cluster_id)
            .finish()
    }
}

impl fmt::Debug for JoinNodeRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinNodeRequest")
            .field("token_id", &self.token_id)
            .field("secret", &Redacted(self.secret.len()))
            .field("certificate_request", &Redacted(self.certificate_request.len()))
            .field("name", &self.name)
            .field("cluster_id", &self.cluster_id)
            .finish()
    }
}

// Patches, manifests, encoded objects, requests and responses may contain Secrets.

impl fmt::Debug for WriteResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriteResponse")
            .field("object", &Redacted(self.object.len()))
            .field("revision", &self.revision)
            .finish()
    }
}

impl fmt::Debug for DeleteResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeleteResponse")
            .field("object", &Redacted(self.object.len()))
            .field("revision", &self.revision)
            .field("gone", &self.gone)
            .finish()
    }
}

impl fmt::Debug for GetResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GetResponse")
            .field("object", &Redacted(self.object.len()))
            .field("revision", &self.revision)
            .finish()
    }
}

impl fmt::Debug for ListResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ListResponse")
            .field("items", &self.items.iter().map(|item| Redacted(item.len())).collect::<Vec<_>>())
            .field("revision", &self.revision)
            .field("next_page_token", &Redacted(self.next_page_token.len()))
            .field("remaining", &self.remaining)
            .finish()
    }
}

impl fmt::Debug for WatchEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchEvent")
            .field("type", &self.r#type)
            .field("object", &Redacted(self.object.len()))
            .field("revision", &self.revision)
            .finish()
    }
}

impl fmt::Debug for WriteRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriteRequest")
            .field("object", &self.object.as_ref().map(|object| Redacted(object.len())))
            .field("request_id", &self.request_id)
            .field("dry_run", &self.dry_run)
            .field("field_manager", &self.field_manager)
            .finish()
    }
}

impl fmt::Debug for PatchRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PatchRequest")
            .field("key", &self.key)
            .field("request_id", &self.request_id)
            .field("merge_patch", &Redacted(self.merge_patch.len()))
            .field("kubernetes", &self.kubernetes)
            .field("status", &self.status)
            .field("scale", &self.scale)
            .field("ephemeral_containers", &self.ephemeral_containers)
            .field("resize", &self.resize)
            .field("preconditions", &self.preconditions)
            .field("dry_run", &self.dry_run)
            .field("field_manager", &self.field_manager)
            .finish()
    }
}

impl fmt::Debug for crate::v1::KubernetesPatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KubernetesPatch")
            .field("type", &self.r#type())
            .field("api_version", &self.api_version)
            .field("body", &Redacted(self.body.len()))
            .field("field_validation", &self.field_validation())
            .field("force", &self.force)
            .finish()
    }
}

impl fmt::Debug for ApplyRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApplyRequest")
            .field("manifest", &Redacted(self.manifest.len()))
            .field("request_id", &self.request_id)
            .field("field_manager", &self.field_manager)
            .field("force", &self.force)
            .field("dry_run", &self.dry_run)
            .finish()
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let proof = match &self.proof {
            None => "none",
            Some(Proof::Token(_)) => "a token",
            Some(Proof::Certificate(_)) => "a certificate",
        };
        f.debug_struct("Credential").field("proof", &proof).finish()
    }
}

impl fmt::Debug for ForwardedWrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ForwardedWrite")
            .field("method", &self.method)
            .field("request", &Redacted(self.request.len()))
            .field("credential", &self.credential)
            .field("from_server", &self.from_server)
            .finish()
    }
}

impl fmt::Debug for ForwardedOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ForwardedOutcome")
            .field("result", &self.result)
            .field("warnings", &self.warnings)
            .finish()
    }
}

impl fmt::Debug for Forwarded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Response(response) => {
                f.debug_tuple("Response").field(&Redacted(response.len())).finish()
            }
            Self::Refusal(refusal) => f.debug_tuple("Refusal").field(refusal).finish(),
        }
    }
}

impl fmt::Debug for NumberedWrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NumberedWrite")
            .field("number", &self.number)
            .field("credential", &self.credential)
            .field("method", &self.method)
            .field("request", &Redacted(self.request.len()))
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{
        encoded::{WatchBody, WatchResponse},
        peer::v1::ForwardedWrites,
        v1::Object,
    };

    const CANARY: &str = "hunter2-canary";

    #[test]
    fn debug_shows_no_value_of_a_secret() {
        let data = [("password".to_owned(), Bytes::from(CANARY))].into();
        let string_data = [("user".to_owned(), CANARY.to_owned())].into();
        let object = Object::from(Secret { data, string_data, ..Secret::default() });
        let debug_text = format!("{object:?} {object:#?}");
        assert!(
            debug_text.contains("password") && debug_text.contains("[14 bytes]"),
            "{debug_text}"
        );
        assert!(!debug_text.contains(CANARY), "{debug_text}");
    }

    #[test]
    fn debug_shows_no_token_and_no_manifest() {
        let credential = Credential { proof: Some(Proof::Token(CANARY.to_owned())) };
        let patch = PatchRequest { merge_patch: CANARY.into(), ..PatchRequest::default() };
        let apply = ApplyRequest { manifest: CANARY.into(), ..ApplyRequest::default() };
        let created =
            CreateTokenResponse { token: CANARY.to_owned(), ..CreateTokenResponse::default() };
        let write = WriteRequest { object: Some(CANARY.into()), ..WriteRequest::default() };
        let debug_text = format!("{credential:?} {patch:?} {apply:?} {created:?} {write:?}");
        assert!(!debug_text.contains(CANARY) && !debug_text.contains("104, 117"), "{debug_text}");
    }

    #[test]
    fn debug_shows_no_join_or_login_secret() {
        let text = CANARY.to_owned();
        let secret = Bytes::from(CANARY);
        let created = CreateJoinTokenResponse { token: text.clone(), ..Default::default() };
        let contents = JoinTokenContents { secret: secret.clone(), ..Default::default() };
        let server = JoinRequest { secret: secret.clone(), ..Default::default() };
        let node = JoinNodeRequest { secret, ..Default::default() };
        let login =
            ExchangeTokenRequest { id_token: text.clone(), nonce: text, ..Default::default() };
        let debug_text = format!("{created:?} {contents:?} {server:?} {node:?} {login:?}");
        assert_eq!(debug_text.matches("[14 bytes]").count(), 6, "{debug_text}");
        assert!(!debug_text.contains(CANARY), "{debug_text}");
    }

    #[test]
    fn debug_shows_no_forwarded_payload() {
        let single = ForwardedWrite { request: CANARY.into(), ..ForwardedWrite::default() };
        let write = NumberedWrite { request: CANARY.into(), ..NumberedWrite::default() };
        let batch = ForwardedWrites { writes: vec![write], ..ForwardedWrites::default() };
        // For example, the response to a request that creates a join token.
        let outcome = ForwardedOutcome {
            result: Some(Forwarded::Response(CANARY.into())),
            warnings: Vec::new(),
        };
        let debug_text = format!("{single:?} {batch:?} {outcome:?}");
        assert_eq!(debug_text.matches("[14 bytes]").count(), 3, "{debug_text}");
        assert!(!debug_text.contains(CANARY), "{debug_text}");
    }

    #[test]
    fn debug_shows_no_encoded_object() {
        let object = Bytes::from(CANARY);
        let written = WriteResponse { object: object.clone(), revision: 1 };
        let deleted = DeleteResponse { object: object.clone(), revision: 1, gone: true };
        let get_response = GetResponse { object: object.clone(), revision: 1 };
        let listed = ListResponse { items: vec![object.clone()], ..ListResponse::default() };
        let event = WatchEvent { object, ..WatchEvent::default() };
        let watched = WatchResponse { body: Some(WatchBody::Event(event)) };
        let debug_text = format!("{written:?} {deleted:?} {get_response:?} {listed:?} {watched:?}");
        assert_eq!(debug_text.matches("[14 bytes]").count(), 5, "{debug_text}");
        assert!(!debug_text.contains(CANARY), "{debug_text}");
    }
}
