//! Credentials: the node's certificate, the servers that it trusts, and the service account tokens of its pods.

pub mod renewal;
pub(crate) mod servers;
pub mod service_accounts;
