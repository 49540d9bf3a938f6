//! Translates between Kubernetes objects and Boss objects. Pure: no network, storage or clock.

pub mod columns;
