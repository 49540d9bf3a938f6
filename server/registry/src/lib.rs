//! A server's access to the replicated registry: reads and watches, the write path with its
//! webhook calls, the writes of controllers, the life cycle log, and the bucket.
//!
//! It must not depend on the API services or the controllers, and calls the scheduler and the
//! nodes through traits.

#![warn(missing_docs)]

pub mod accounting;
pub mod bucket;
pub mod leader;
pub mod lifecycle;
pub mod nodes;
pub mod reads;
pub mod tls_secrets;
pub mod webhooks;
pub mod writes;
