//! The client against servers that speak the real services over real TLS, and do what a script says.
#![allow(clippy::unwrap_used, clippy::tests_outside_test_module, reason = "tests")]

mod callers;
mod calls;
mod fake;
mod streams;
mod trust;
mod watches;
