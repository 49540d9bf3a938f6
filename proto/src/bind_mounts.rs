//! The emptyDir volume in which `bossctl serve` keeps the copies of Docker's bind mounts.

/// The name of the volume.
pub const VOLUME: &str = "synchronized-mounts";

/// The extension of the subPaths that nodes create as files. Any other missing subPath becomes a directory.
pub const FILE_EXTENSION: &str = "file";
