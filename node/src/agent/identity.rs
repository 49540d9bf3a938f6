//! Credentials: the node's certificate, and the servers that it trusts.

pub(crate) mod renewal;
pub(crate) mod servers;
