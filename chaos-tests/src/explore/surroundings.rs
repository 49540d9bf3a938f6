//! What a cluster under exploration runs on and connects to.

pub(super) mod hosts;
pub(super) mod image;
pub(super) mod lifecycle_receiver;
pub(super) mod throttle;
pub(super) mod webhooks;
