//! Certificates of nodes and servers: who may have which, what was issued, what is revoked. Pure but for `signing`, which
//! reads the authority's key, and `standing`, which notices that this server's certificate was revoked. The operations that use
//! these rules are in `members`.

pub(crate) mod approver;
pub(crate) mod record;
pub(crate) mod serials;
pub mod signing;
pub(crate) mod standing;
pub(crate) mod trust;
