//! Translates between Kubernetes objects and Boss objects. Pure: no network, storage or clock.

pub mod apply;
pub mod columns;
