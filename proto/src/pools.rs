//! The labels and annotations of a SandboxPool's pods.

/// Label of every pod of a pool, claimed or not: the pool's name.
pub const POOL_LABEL: &str = "boss.dev/pool";

/// Label of an unclaimed pod: the hash of the template that it was created from.
pub const TEMPLATE_LABEL: &str = "boss.dev/pool-template-hash";

/// Annotation of a claimed pod: [`WARM`] or [`COLD`].
pub const CLAIM_ANNOTATION: &str = "boss.dev/claim";

/// The pod was ready when it was claimed.
pub const WARM: &str = "warm";

/// The pod was created for the claim, because the pool was empty.
pub const COLD: &str = "cold";

/// The most pods that one call claims, creates or deletes.
pub const BATCH_MAX: u32 = 1_000;

/// The largest `buffer` and `min`.
pub const SIZE_MAX: u32 = 10_000;

/// The most images that one pool keeps pulled.
pub const IMAGES_MAX: usize = 16;
