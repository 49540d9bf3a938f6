//! boss-server, one replica of the control plane. The modules are listed in reading order.

#![allow(
    unexpected_cfgs,
    reason = "fuzzers are built with cfg(fuzzing), which Cargo does not know"
)]

pub mod config;

pub mod app;
pub mod error;
pub mod http;
mod image_indexes;
pub mod ingress;
pub mod listeners;
pub mod proxy;

mod accounting;
pub mod admission;
pub mod api;
mod api_proxy;
pub mod audit;
pub mod auth;
pub mod bucket;
mod builds;
mod derived_pod;
pub mod flow_control;
pub mod lifecycle;
pub mod members;
pub mod pki;
pub mod reads;
mod scan;
pub(crate) mod schedule;
pub mod sealing;
mod uses;
pub mod webhooks;
pub mod writes;

pub mod controllers;
pub mod network_policy;
pub mod scheduler;
pub mod sessions;

#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod gauges;

use boss_base::metric_definitions::server as metric_definitions;
