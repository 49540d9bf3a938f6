//! Certificates of nodes and servers: issuance policy, records of issued certificates, and
//! revocation. Pure, except for `signing`, which reads the CA key, and `self_revocation`, which
//! detects that this server's certificate was revoked. The operations that apply these rules are in
//! the other modules of this crate.

pub(crate) mod approver;
pub mod record;
pub mod self_revocation;
pub(crate) mod serials;
pub(crate) mod signing;
pub(crate) mod trust;
