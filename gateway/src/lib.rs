//! The HTTP APIs. Each request is translated into SDK calls with the caller's own credential.

pub mod compat;
pub mod console;
pub mod health;
pub mod kubernetes;
pub mod local;
pub mod login;
pub mod manifests;
pub mod options;
mod origin;
pub mod tokens;
