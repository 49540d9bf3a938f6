//! Access control for a server: authentication, flow control, the audit log, the encryption of
//! Secrets, and the errors with which a request is rejected.
//!
//! It knows no service, no admission rule and no controller.

#![warn(missing_docs)]

pub mod audit;
pub mod auth;
pub mod error;
pub mod flow_control;
pub mod sealing;
