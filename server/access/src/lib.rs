//! Access control for a server: authentication, flow control, the audit log, the encryption of
//! Secrets, and the errors with which a request is rejected.
//!
//! It must not depend on the API services, admission or the controllers.

#![warn(missing_docs)]

pub mod audit;
pub mod auth;
pub mod error;
pub mod flow_control;
pub mod sealing;
