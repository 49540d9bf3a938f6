//! Annotations that only apply writes. Whatever a user writes under these keys is replaced by what is stored, except for the
//! grace period of a stop.

pub use boss_proto::annotations::{
    ABSENCE_PROVEN, GRACE as DELETION_GRACE_PERIOD, PROVIDER, RESOLVED_CLASS, SCHEDULING_REASON,
    SYSTEM as OWNED,
};
