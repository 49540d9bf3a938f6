//! The HTTP APIs. Each request becomes calls of the client SDK with the caller's own credential.

pub mod kubernetes;
pub mod proxy;
