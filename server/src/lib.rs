//! boss-server, one replica of the control plane: its configuration, the wiring of the nested
//! crates, and the HTTP listeners. The modules are listed in reading order.

pub mod config;

pub mod app;
pub mod controllers;
pub mod listeners;

mod api_proxy;
mod gauges;
mod http;
mod ingress;
pub mod proxy;

#[cfg(test)]
mod fuzz;
