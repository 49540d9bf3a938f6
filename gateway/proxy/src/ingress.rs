//! Ingress routing: decides which namespace owns a host, and which Service and Secret serve it.
//! Pure: no I/O.

mod hosts;
mod routes;

pub use self::{
    hosts::{ANY_HOST, Claims, claim_hosts},
    routes::{Backend, Routes},
};

#[cfg(test)]
mod tests;
