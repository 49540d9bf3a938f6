//! The Docker Engine API, as `bossctl serve` offers it. Each request is translated into SDK calls
//! with the caller's own credential. A container is a pod.

mod annotations;
mod binds;
mod container;
mod containers;
mod engine;
mod error;
mod events;
mod filters;
mod ids;
mod images;
mod listener;
mod local_node;
mod mounts;
mod networks;
mod ports;
mod request;
mod response;
mod system;
mod volumes;

pub use self::{engine::Config, listener::serve};
