//! What a follower asks of a VM itself.

/// One request.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Request {}

/// Its answer.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Response {}
